//! The configuration of docs/operating/proxy.md, in a real nginx in front of a real cluster.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tristream_blackbox::clients::event_stream::{self, Answer};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::binary::workspace_root;
use tristream_blackbox::clusters::processes::Cluster;
use tristream_blackbox::clusters::{admin, ports};
use tristream_blackbox::command;

use super::{LIMIT, start};

/// Runs nginx as one process, with the page's configuration and the addresses of this test.
fn nginx(dir: &Path, address: &str, cluster: &Cluster) -> anyhow::Result<Child> {
    let page = fs::read_to_string(workspace_root().join("docs/operating/proxy.md"))?;
    let block = page.split("```nginx").nth(1).and_then(|rest| rest.split("```").next());
    let mut site = block.context("no configuration")?.replace("127.0.0.1:8080", address);
    for (port, node) in (4567..).zip(cluster.addresses()) {
        site = site.replace(&format!("127.0.0.1:{port};"), &format!("{node};"));
    }
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = paths.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; {paths} {site} }}"
    );
    fs::write(dir.join("nginx.conf"), config)?;
    let mut nginx = Command::new("nginx");
    nginx.arg("-p").arg(dir).args(["-c", "nginx.conf", "-e", "stderr"]);
    Ok(nginx.kill_on_drop(true).spawn()?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx: .ci/run console"]
async fn the_documented_nginx_passes_buttons_large_puts_and_subscriptions() -> anyhow::Result<()> {
    ensure!(command::is_installed("nginx"), "there is no nginx on PATH");
    let cluster = start(&["--enable-faults", "--allow-origin", "streams.example"]).await?;
    let dir = tempfile::tempdir()?;
    let port = ports::free(1, None)?;
    let address = format!("127.0.0.1:{port}");
    let host = format!("streams.example:{port}");
    let _nginx = nginx(dir.path(), &address, &cluster)?;
    admin::wait("nginx", LIMIT, async || Ok(admin::is_ready(&address).await.then_some(()))).await?;
    buttons(&address, &host).await?;
    subscription(&address, &host).await
}

/// Creates the stream `s` as the console's page does.
async fn buttons(address: &str, host: &str) -> anyhow::Result<()> {
    let send = async |method: &str, path: &str, headers: &[(&str, &str)], body: Value| {
        let to = TcpStream::connect(address).await?;
        let path = format!("/console/api/{path}");
        let body = body.to_string();
        let raw = raw_http::exchange(to, host, method, &path, headers, body.as_bytes()).await?;
        anyhow::Ok(String::from_utf8(raw)?)
    };
    let response = send("GET", "token", &[], json!({})).await?;
    let token = response.split('"').nth_back(1).context("no token")?;
    let origin = format!("http://{host}");
    let headers = [("origin", origin.as_str()), ("x-tristream-console", token)];
    let create = json!({"do": "create", "stream": "s", "shards": 1});
    let response = send("POST", "change", &headers, create).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    let response = send("POST", "fault", &headers, json!({"do": "heal"})).await?;
    ensure!(response.starts_with("HTTP/1.1 401"), "a fault without fault_token: {response}");
    Ok(())
}

async fn subscription(address: &str, host: &str) -> anyhow::Result<()> {
    let call = async |operation: &str, input: Value| {
        let response = raw_http::kinesis(address, operation, &input, LIMIT).await?;
        ensure!(response.status == 200, "{operation}: {}", String::from_utf8_lossy(&response.body));
        response.json()
    };
    let register = json!({
        "StreamARN": "arn:aws:kinesis:us-east-1:000000000000:stream/s", "ConsumerName": "c",
    });
    let consumer = admin::wait("the stream to be active", LIMIT, async || {
        Ok(call("RegisterStreamConsumer", register.clone()).await.ok())
    })
    .await?;
    let record = json!({"PartitionKey": "k", "Data": STANDARD.encode(vec![7; 1_000_000])});
    call("PutRecords", json!({"StreamName": "s", "Records": vec![record; 10]})).await?;

    let input = json!({
        "ConsumerARN": consumer["Consumer"]["ConsumerARN"],
        "ShardId": "shardId-000000000000",
        "StartingPosition": {"Type": "LATEST"},
    });
    let follow = async {
        let to = TcpStream::connect(address).await?;
        let Answer::Begun(mut events) = event_stream::subscribe(to, host, &input).await? else {
            anyhow::bail!("the subscription was refused");
        };
        call("PutRecord", json!({"StreamName": "s", "PartitionKey": "k", "Data": "AAAA"})).await?;
        while events.next().await?.context("no record")?.payload["Records"][0]["Data"] != "AAAA" {}
        Ok(())
    };
    timeout(LIMIT, follow).await.context("the record did not arrive")?
}
