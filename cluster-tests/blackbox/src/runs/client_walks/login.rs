//! A client's own user on a secured cluster: its key, the certificate that it trusts, and its trace
//! in the audit logs.
//!
//! Invariant: a client passes only if the audit logs show calls of its key, none of them refused
//! and all over TLS.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tristream_client::Credentials;

use super::catalog::Client;
use super::kcl;
use super::rights::Rights;
use crate::clusters::processes::{Cluster, PROCESS_LIMIT};
use crate::clusters::secured::{self, Policy};
use crate::command;

/// Java needs a password to read a trust store, although that holds no secret.
const STORE_PASSWORD: &str = "tristream";

/// The keys of one smoke test.
#[derive(Debug)]
pub(super) struct Login {
    key: Credentials,
    /// The key of the KPL, if that is the client.
    producer_key: Option<Credentials>,
    /// The certificate authority of the TLS ports.
    authority: PathBuf,
    /// Holds the same certificate as `trust.p12`, if the client runs on Java.
    store: Option<TempDir>,
}

impl Login {
    /// Creates the client's user, which is named like `stream`. An open cluster needs none.
    pub(super) async fn create(
        cluster: &Cluster,
        client: &Client,
        stream: &str,
    ) -> anyhow::Result<Option<Login>> {
        if secured::secrets_dir(cluster).is_none() {
            return Ok(None);
        }
        let policy = match client.rights {
            Rights::Listed(actions) | Rights::Producer(actions) => {
                Policy::Document(actions.policy(stream))
            }
            Rights::Consumer => Policy::Consumer { stream, application: kcl::APPLICATION },
        };
        let key = secured::create_user(cluster, stream, &policy).await?;
        let mut producer_key = None;
        if let Rights::Producer(_) = client.rights {
            let name = format!("{stream}-producer");
            let policy = Policy::Producer(stream);
            producer_key = Some(secured::create_user(cluster, &name, &policy).await?);
        }
        let is_java = client.kit.is_some_and(|kit| kit.needs.contains(&"java"));
        let store = is_java.then(TempDir::new).transpose()?;
        let authority = cluster.data_dir().join("tls/ca.pem");
        let login = Login { key, producer_key, authority, store };
        login.import_authority().await?;
        Ok(Some(login))
    }

    /// Fills Java's trust store. This must be repeated when the cluster has a new certificate.
    pub(super) async fn import_authority(&self) -> anyhow::Result<()> {
        let Some(store) = self.store_file() else { return Ok(()) };
        let _ = std::fs::remove_file(&store);
        let mut keytool = Command::new("keytool");
        keytool.args(["-importcert", "-noprompt", "-alias", "tristream"]);
        keytool.arg("-file").arg(&self.authority).arg("-keystore").arg(store);
        command::stdout(keytool.args(["-storepass", STORE_PASSWORD]), PROCESS_LIMIT).await.map(drop)
    }

    fn store_file(&self) -> Option<PathBuf> {
        self.store.as_ref().map(|dir| dir.path().join("trust.p12"))
    }

    /// The variables that give a client its key and the certificate, as docs/guides/clients.md
    /// describes them.
    pub(super) fn environment(&self, java_options: &str) -> Vec<(&'static str, String)> {
        let trust = ["AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"];
        let mut variables = trust.map(|name| (name, self.authority.display().to_string())).to_vec();
        variables.push(("AWS_ACCESS_KEY_ID", self.key.access_key_id.clone()));
        variables.push(("AWS_SECRET_ACCESS_KEY", self.key.secret_access_key.clone()));
        if let Some(key) = &self.producer_key {
            variables.push(("WALK_PRODUCER_KEY_ID", key.access_key_id.clone()));
            variables.push(("WALK_PRODUCER_SECRET", key.secret_access_key.clone()));
        }
        if let Some(store) = self.store_file() {
            let store = store.display();
            let property = "-Djavax.net.ssl.trustStore";
            let trust = format!("{property}={store} {property}Password={STORE_PASSWORD}");
            variables.push(("JAVA_TOOL_OPTIONS", format!("{java_options} {trust}")));
        }
        variables
    }

    /// Checks the audit logs. This finds refusals that a client only logs, such as those of its
    /// metrics.
    pub(super) async fn check_audit(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let events = secured::audit_events(cluster).await?;
        let mut keys = [&self.key].into_iter().chain(&self.producer_key);
        keys.try_for_each(|key| judge(&events, &key.access_key_id)).context("audit log")
    }
}

fn judge(events: &[Value], key_id: &str) -> anyhow::Result<()> {
    let own = events.iter().filter(|event| event["userIdentity"]["accessKeyId"] == key_id);
    ensure!(own.clone().next().is_some(), "the key {key_id} made no call");
    let faults: BTreeSet<String> = own.filter_map(fault).collect();
    ensure!(faults.is_empty(), "{}", Vec::from_iter(faults).join("; "));
    Ok(())
}

/// Only a refusal has a message; other errors, such as a missing stream, have just a code.
fn fault(event: &Value) -> Option<String> {
    let name = event["eventName"].as_str().unwrap_or_default();
    match event["errorMessage"].as_str() {
        Some(message) => Some(format!("{name} was refused: {message}")),
        None if event["additionalEventData"]["tls"] == true => None,
        None => Some(format!("{name} was called without TLS")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn event(key_id: &str, tls: bool, message: Option<&str>) -> Value {
        json!({
            "eventName": "ListShards",
            "userIdentity": {"accessKeyId": key_id},
            "errorMessage": message,
            "additionalEventData": {"tls": tls},
        })
    }

    #[test]
    fn only_the_calls_of_the_key_count() {
        let events = [event("OWN", true, None), event("OTHER", false, Some("denied"))];
        assert!(judge(&events, "OWN").is_ok());
        assert!(judge(&events, "UNUSED").is_err());
    }

    #[test]
    fn a_refusal_or_a_call_without_tls_fails() {
        let failure = |last| judge(&[event("OWN", true, None), last], "OWN").unwrap_err();
        let refused = failure(event("OWN", true, Some("denied")));
        assert_eq!(refused.to_string(), "ListShards was refused: denied");
        let clear = failure(event("OWN", false, None));
        assert_eq!(clear.to_string(), "ListShards was called without TLS");
    }
}
