//! Runs a client that might call AWS, together with its cluster, in a network namespace that has
//! only loopback.
//!
//! The lab starts itself there for that one client, which is already installed. Invariant: without
//! such a namespace, the client is skipped.

use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tokio::process::Command;

use super::catalog::Client;
use super::{Outcome, Row, Settings, not_tried};
use crate::clusters::binary;
use crate::command;

/// For all smoke tests of one client.
const RUN_LIMIT: Duration = Duration::from_secs(1800);
/// This variable is set for the lab inside the namespace.
const MARK: &str = "WALK_ISOLATED";

/// Whether [`run`] has started this process.
pub(super) fn is_inside() -> bool {
    std::env::var_os(MARK).is_some()
}

/// Returns the rows of the client.
pub(super) async fn run(client: &Client, settings: &Settings) -> anyhow::Result<Vec<Row>> {
    if let Err(error) = command::stdout(unshare().arg("true"), RUN_LIMIT).await {
        let why = format!("no network namespace on this machine: {error:#}");
        return Ok(vec![not_tried(client, Outcome::Skipped, why)]);
    }
    // An interrupted lab is killed there, and cannot remove its own files.
    let scratch = tempfile::tempdir()?;
    let mut lab = unshare();
    lab.env(MARK, "1").env("TMPDIR", scratch.path()).env("TRISTREAM_BIN", binary::tristream()?);
    lab.arg(std::env::current_exe()?).args(["clients", "--json", "--client", client.name]);
    lab.args(settings.quick.then_some("--quick")).args(settings.secure.then_some("--secure"));
    let output = command::output(&mut lab, RUN_LIMIT).await?;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let rows = report["rows"].as_array().with_context(|| {
        format!("{} has no report: {}", client.name, String::from_utf8_lossy(&output.stderr))
    })?;
    let read = |row: &Value| {
        let [version, node, why] =
            ["version", "node", "why"].map(|key| row[key].as_str().unwrap_or_default().to_owned());
        let outcome = serde_json::from_value(row["outcome"].clone())?;
        let seconds = row["seconds"].as_u64().unwrap_or_default();
        Ok(Row { client: client.name, version, node, outcome, why, seconds })
    };
    rows.iter().map(read).collect()
}

/// The user namespace makes privileges unnecessary. The PID namespace ends every server that the
/// client has started.
fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]);
    command.args(["sh", "-c", r#"ip link set lo up && "$@""#, "sh"]);
    command
}
