//! Lets the console of a node pause, kill and wipe the nodes of the `tristream up` that it belongs
//! to.
//!
//! Invariant: a halt is the very command that the console shows, in a process of its own, which
//! ends the fault also when it has hit this node. Must not know who may ask for one.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::process::{self, UpDirectory};

/// How a process is kept from running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// SIGSTOP.
    Pause,
    /// SIGKILL.
    Kill,
}

/// The nodes of a `tristream up`.
pub struct Siblings(UpDirectory);

impl Siblings {
    /// Those of the node with this data directory; `None` unless an `up` runs the directory around
    /// it.
    pub fn of(data_dir: &Path) -> Option<Siblings> {
        let directory = UpDirectory::open(data_dir.canonicalize().ok()?.parent()?).ok()?;
        directory.up().map(|_| Siblings(directory))
    }

    /// Halts a node, for a time or until it is healed.
    pub async fn halt(&self, name: &str, how: Halt, last: Option<Duration>) -> anyhow::Result<()> {
        ensure!(self.halted(name) != Some(how), "{name} already has this fault: heal it first");
        let verb = match how {
            Halt::Pause => "pause",
            Halt::Kill => "kill",
        };
        let mut arguments = vec![format!("--az={name}")];
        arguments.extend(last.map(|last| format!("--for={}ms", last.as_millis())));
        self.fault(verb, &arguments).await
    }

    /// Deletes the data of a node, and has it replaced. `endpoint` is the peer address of a node.
    pub async fn wipe(&self, name: &str, endpoint: &str) -> anyhow::Result<()> {
        self.fault("wipe", &[format!("--endpoint={endpoint}"), "--".to_owned(), name.to_owned()])
            .await
    }

    async fn fault(&self, verb: &str, arguments: &[String]) -> anyhow::Result<()> {
        let program = std::env::current_exe().context("cannot find the path of this binary")?;
        let mut child = Command::new(program)
            .args(["fault", verb, "--data-dir"])
            .arg(self.folder())
            .args(arguments)
            .env("TRISTREAM_UP_DIR", self.folder())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot run `tristream fault`")?;
        // The command prints a line once the fault is on, and goes on without a reader.
        let output = child.stdout.take().context("`tristream fault` has no output")?;
        if BufReader::new(output).lines().next_line().await?.is_none() {
            bail!("{}", String::from_utf8_lossy(&child.wait_with_output().await?.stderr).trim());
        }
        Ok(())
    }

    /// Whether a `tristream fault wipe` is at work in that cluster.
    pub fn is_wiping(&self) -> bool {
        let turn = std::fs::File::open(self.folder().join(crate::pid_file::UP_NAME));
        turn.is_ok_and(|turn| turn.try_lock_shared().is_err())
    }

    /// The directory of the cluster.
    pub fn folder(&self) -> &Path {
        &self.0.dir
    }

    /// What keeps a node from running, if anything.
    pub fn halted(&self, name: &str) -> Option<Halt> {
        self.0.halted(name)
    }

    /// Resumes a node, or has it restarted.
    pub async fn heal(&self, name: &str) -> anyhow::Result<()> {
        process::heal(&self.0, &[name.to_owned()]).await.map(drop)
    }
}
