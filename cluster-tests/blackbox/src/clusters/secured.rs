//! The administrator of a cluster that `tristream up --secure` has started: its root key, its users
//! and its audit logs.
//!
//! Invariant: users, keys and policies are created with the commands that an operator uses.
//! [`sdk()`], [`view`] and [`call`] also serve an open cluster, so that one scenario runs on both.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use serde_json::Value;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{self, Credentials};

use crate::clients::{raw_http, sdk};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use crate::command;

/// For one request.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// Attempts of a call, as the SDK makes them by default.
const ATTEMPTS: u32 = 3;

/// The source of a policy.
#[derive(Clone, Debug)]
pub enum Policy<'a> {
    /// The ready-made policy of `--producer`, for this stream.
    Producer(&'a str),
    /// The ready-made policy of `--consumer`.
    Consumer {
        /// The stream.
        stream: &'a str,
        /// The KCL application.
        application: &'a str,
    },
    /// IAM's JSON.
    Document(Value),
}

/// The options of a cluster that is secured from its start, or of an open one.
pub fn options(is_secure: bool) -> Options {
    let up_arguments = is_secure.then(|| "--secure".to_owned()).into_iter().collect();
    Options { up_arguments, ..Options::default() }
}

/// The secrets directory, unless the cluster is open.
pub fn secrets_dir(cluster: &Cluster) -> Option<PathBuf> {
    Some(cluster.data_dir().join("secrets")).filter(|dir| dir.join("secret").exists())
}

/// The root key; none if the cluster is open.
pub fn root_key(cluster: &Cluster) -> anyhow::Result<Option<Credentials>> {
    let Some(dir) = secrets_dir(cluster) else { return Ok(None) };
    let text = std::fs::read_to_string(dir.join("credentials"))?;
    let value = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
        value.map(str::to_owned).with_context(|| format!("the credentials file has no {name}"))
    };
    Ok(Some(Credentials {
        access_key_id: value("aws_access_key_id")?,
        secret_access_key: value("aws_secret_access_key")?,
    }))
}

/// The AWS SDK for a zone's node, with the root key if there is one.
pub fn sdk(cluster: &Cluster, zone: &str) -> anyhow::Result<aws_sdk_kinesis::Client> {
    let address = cluster.kinesis(zone)?;
    match root_key(cluster)? {
        Some(key) => sdk::client_with(&format!("http://{address}"), &key, None, ATTEMPTS),
        None => Ok(sdk::client(&address, ATTEMPTS)),
    }
}

/// Like [`admin::view`] of a zone's node, with the root key if there is one.
pub async fn view(cluster: &Cluster, zone: &str) -> anyhow::Result<admin::View> {
    let request =
        hyper::Request::get(format!("http://{}/admin/v1/cluster", cluster.kinesis(zone)?));
    let view = send(cluster, request.body(Vec::new())?, sigv4::NATIVE_SERVICE).await?;
    Ok(serde_json::from_value(view)?)
}

/// One call to an AWS service of a zone's node, with the root key if there is one.
pub async fn call(
    cluster: &Cluster,
    zone: &str,
    service: &str,
    target: &str,
    input: &Value,
) -> anyhow::Result<Value> {
    let request = hyper::Request::post(format!("http://{}/", cluster.kinesis(zone)?))
        .header("content-type", "application/x-amz-json-1.1")
        .header("x-amz-target", target);
    send(cluster, request.body(serde_json::to_vec(input)?)?, service).await
}

async fn send(
    cluster: &Cluster,
    request: hyper::Request<Vec<u8>>,
    service: &str,
) -> anyhow::Result<Value> {
    let (mut head, body) = request.into_parts();
    if let Some(key) = root_key(cluster)? {
        let now = Timestamp(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
        let scope = (sigv4::OWN_REGION, service);
        sigv4::sign(&mut head, &sigv4::payload_hash(&body), &key, scope, now)?;
    }
    let headers = head.headers.iter().map(|(name, value)| Ok((name.as_str(), value.to_str()?)));
    let headers = headers.collect::<anyhow::Result<Vec<_>>>()?;
    let address = head.uri.authority().context("no address")?.as_str();
    let path = head.uri.path();
    let response =
        raw_http::send(address, head.method.as_str(), path, &headers, &body, ASK_LIMIT).await?;
    let text = String::from_utf8_lossy(&response.body);
    ensure!(response.status == 200, "{address}{path} returns {}: {text}", response.status);
    response.json()
}

/// Creates a user with one policy of the same name, and returns the user's key.
pub async fn create_user(
    cluster: &Cluster,
    name: &str,
    policy: &Policy<'_>,
) -> anyhow::Result<Credentials> {
    let secrets = secrets_dir(cluster).context("the cluster is not secured")?;
    let run = async |line: String, more: &[OsString]| {
        let mut command = cluster.tristream(&line);
        command::stdout(command.args(more).arg("--secrets").arg(&secrets), PROCESS_LIMIT).await
    };
    let file = tempfile::NamedTempFile::new()?;
    let source = match policy {
        Policy::Producer(stream) => ["--producer", stream].map(OsString::from).to_vec(),
        Policy::Consumer { stream, application } => {
            ["--consumer", stream, "--application", application].map(OsString::from).to_vec()
        }
        Policy::Document(document) => {
            std::fs::write(file.path(), format!("{document:#}"))?;
            vec![file.path().into()]
        }
    };
    run(format!("user create {name}"), &[]).await?;
    run(format!("policy create {name} --attach {name}"), &source).await?;
    let key: Value = serde_json::from_str(&run(format!("key create {name} --json"), &[]).await?)?;
    let text = |name: &str| {
        key[name].as_str().map(str::to_owned).with_context(|| format!("the key has no {name}"))
    };
    Ok(Credentials {
        access_key_id: text("access_key_id")?,
        secret_access_key: text("secret_access_key")?,
    })
}

/// The events in the audit logs of all nodes. Those of a running node include every kind of call
/// that has ended.
pub async fn audit_events(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    let mut events = Vec::new();
    for zone in ZONES {
        let dir = cluster.data_dir().join(zone).join("audit");
        let path = dir.join("audit.jsonl");
        if cluster.is_running(zone) {
            // A node writes its log in order, but in the background.
            let marker = format!("audit-marker-{}", rand::random::<u64>());
            let kinesis = sdk(cluster, zone)?;
            admin::wait(&format!("{marker} in {}", path.display()), PROCESS_LIMIT, async || {
                let _ = kinesis.describe_stream_summary().stream_name(&marker).send().await;
                Ok(std::fs::read_to_string(&path)?.contains(&marker).then_some(()))
            })
            .await?;
        }
        for path in [path, dir.join("unauthenticated.jsonl")].iter().filter(|path| path.exists()) {
            // A node may be writing the last line, or may have been killed while it did.
            let text = std::fs::read_to_string(path)?;
            events.extend(text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
        }
    }
    Ok(events)
}
