//! Secured clusters: every entry point, accounts and policies, the conversion of a running cluster,
//! and its secret.

#![allow(clippy::unwrap_used)]

mod audit;
mod conversion;
mod entry_points;
mod inheritance;
mod jobs;
mod policies;
mod requests;
mod restarts;
mod secret;

use anyhow::Result;
use serde_json::{Value, json};
use tristream_client::{Access, Client, Credentials, Options};
use tristream_cluster_tests::clusters::processes::{Cluster, PROCESS_LIMIT};
use tristream_cluster_tests::clusters::secured::{self, Policy};
use tristream_cluster_tests::command;

const HOME: &str = "000000000000";

fn arn(account: &str, stream: &str) -> String {
    format!("arn:aws:kinesis:us-east-1:{account}:stream/{stream}")
}

/// Runs a command with the root key, and returns its output.
async fn run(cluster: &Cluster, line: &str) -> Result<String> {
    command::stdout(&mut cluster.tristream(line), PROCESS_LIMIT).await
}

fn root(cluster: &Cluster) -> Credentials {
    secured::root_key(cluster).unwrap().unwrap()
}

fn allow(action: impl Into<Value>, resource: impl Into<Value>) -> Value {
    json!({"Effect": "Allow", "Action": action.into(), "Resource": resource.into()})
}

/// The key of a new user of the cluster's account.
async fn user(cluster: &Cluster, name: &str, statements: Value) -> Result<Credentials> {
    let policy = json!({"Version": "2012-10-17", "Statement": statements});
    secured::create_user(cluster, name, &Policy::Document(policy)).await
}

async fn another_key(cluster: &Cluster, user: &str) -> Result<Credentials> {
    let key: Value =
        serde_json::from_str(&run(cluster, &format!("key create {user} --json")).await?)?;
    let text = |name: &str| key[name].as_str().unwrap().to_owned();
    Ok(Credentials {
        access_key_id: text("access_key_id"),
        secret_access_key: text("secret_access_key"),
    })
}

fn native(cluster: &Cluster, key: &Credentials) -> Result<Client> {
    let authority = std::fs::read_to_string(cluster.data_dir().join("secrets/ca.pem"))?;
    Ok(Client::connect_secure(
        cluster.peers(),
        Options::default(),
        Access::new(&authority, key.clone())?,
    )?)
}
