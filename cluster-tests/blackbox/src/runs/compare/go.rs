//! Builds the Go programs of `compare`: NATS, its load generator and a Lambda handler.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use tokio::process::Command;

use crate::clusters::binary;
use crate::command;

const BUILD_LIMIT: Duration = Duration::from_secs(1_800);

/// Builds the module in this directory of the repository and another `package`, and returns the
/// directory of their binaries.
pub(super) async fn build(module: &str, package: Option<&str>) -> anyhow::Result<PathBuf> {
    ensure!(cfg!(target_os = "linux"), "the servers can only be measured on Linux");
    ensure!(
        command::is_installed("go"),
        "Go is needed to build {module}: install it from https://go.dev/dl"
    );

    let root = binary::workspace_root();
    let built = root.join("target/compare/");
    let mut go = Command::new("go");
    go.current_dir(root.join(module));
    go.args(["build", "-buildvcs=false", "-o"]).arg(&built).arg(".");
    go.args(package);
    command::stdout(&mut go, BUILD_LIMIT).await?;
    Ok(built)
}
