//! What the console's API allows each user of a secured cluster, also where one node asks another.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::processes::{Cluster, ZONES};
use tristream_blackbox::clusters::{admin, secured};
use tristream_blackbox::command;

use super::{LIMIT, start};

struct Session {
    address: String,
    token: String,
}

impl Session {
    /// Logs in at az-a as a new user who may observe, and do `action`.
    async fn of(cluster: &Cluster, action: &str) -> anyhow::Result<Session> {
        let allow =
            json!({"Effect": "Allow", "Action": ["tristream:Observe", action], "Resource": "*"});
        let policy =
            secured::Policy::Document(json!({"Version": "2012-10-17", "Statement": [allow]}));
        let key = secured::create_user(cluster, &action.replace(':', "-"), &policy).await?;
        let mut console = cluster.tristream("console");
        console
            .env_remove("TRISTREAM_SECRETS")
            .env("TRISTREAM_CA", cluster.data_dir().join("secrets/ca.pem"));
        console
            .env("AWS_ACCESS_KEY_ID", &key.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", &key.secret_access_key);
        let link = command::stdout(&mut console, LIMIT).await?;
        let token = link.trim().split_once("#login=").context("no login")?.1.to_owned();
        let login = Session { address: cluster.kinesis("az-a")?, token };
        let token =
            login.get("session").await?["session"].as_str().context("no session")?.to_owned();
        Ok(Session { token, ..login })
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> anyhow::Result<raw_http::Answer> {
        let path = format!("/console/api/{path}");
        let bearer = format!("Bearer {}", self.token);
        raw_http::send(
            &self.address,
            method,
            &path,
            &[("authorization", &bearer)],
            body.as_bytes(),
            LIMIT,
        )
        .await
    }

    async fn get(&self, question: &str) -> anyhow::Result<Value> {
        self.send("GET", question, "").await?.json()
    }

    async fn probe(&self, node: &str, id: u32, cut_off_ms: Option<u64>) -> anyhow::Result<u16> {
        let body = json!({"stream": "s", "shard": 0, "node": node, "id": id, "number": 1, "cut_off_ms": cut_off_ms});
        Ok(self.send("POST", "probe", &body.to_string()).await?.status)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn observing_putting_injecting_and_reading_each_need_their_right() -> anyhow::Result<()> {
    let cluster = start(&["--secure", "--enable-faults", "--no-worker", "--stream=s:1"]).await?;
    let producer = Session::of(&cluster, "kinesis:PutRecord").await?;
    let injector = Session::of(&cluster, "tristream:Faults").await?;
    let reader = Session::of(&cluster, "kinesis:GetRecords").await?;
    let put = json!({"do": "put", "stream": "s", "key": "private", "data": "private"});
    let put = producer.send("POST", "change", &put.to_string()).await?.json()?;
    let number = put["number"].as_str().with_context(|| put.to_string())?;
    for question in ["keys", "records", "receipt"] {
        let path = format!("{question}?stream=s&shard=0&number={number}");
        assert_eq!(producer.send("GET", &path, "").await?.status, 403, "{question}");
        ensure!(reader.get(&path).await?.to_string().contains("private"), "{question}");
    }
    let group = injector.get("cluster").await?["streams"][0]["shards"][0][1][1][0].take();
    for node in ZONES {
        assert_eq!(injector.probe(node, 1, None).await?, 403);
        assert_eq!(injector.probe(node, 2, Some(60_000)).await?, 403);
        assert_eq!(producer.probe(node, 3, Some(60_000)).await?, 403);
        for _ in 0..2 {
            assert_eq!(producer.probe(node, 4, None).await?, 200);
        }
        let log = admin::wait("the account of a replica", LIMIT, async || {
            let log = injector.get(&format!("log?group={group}&node={node}")).await?;
            Ok((log["node"] == node).then_some(log))
        })
        .await?;
        ensure!(log["puts"][0]["id"] == 4 && log["puts"][1].is_null(), "{log}");
        ensure!(log["faults"] == json!([]) && !log.to_string().contains("private"), "{log}");
    }
    Ok(())
}
