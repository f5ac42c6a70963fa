//! Lets the console of a node pause, kill and wipe the nodes of the `tristream up` that it belongs
//! to.
//!
//! Invariants: a halt is the very command that the console shows, in a process of its own, which
//! ends the fault also when it has hit this node. Calls with the same `order` take effect once,
//! whichever nodes make them. Must not know who may ask for one.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::order_record::OrderRecord;
use super::process::{self, CHANGE_MAX, CHECK_PAUSE, UpDirectory};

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
    pub async fn halt(
        &self,
        order: &str,
        name: &str,
        how: Halt,
        last: Option<Duration>,
    ) -> anyhow::Result<()> {
        let Some(record) = self.claim(order).await? else { return Ok(()) };
        ensure!(self.halted(name) != Some(how), "{name} already has this fault: heal it first");

        let verb = match how {
            Halt::Pause => "pause",
            Halt::Kill => "kill",
        };
        let mut arguments = vec![format!("--az={name}")];
        arguments.extend(last.map(|last| format!("--for={}ms", last.as_millis())));
        self.fault(&record, verb, &arguments).await
    }

    /// Deletes the data of a node, and has it replaced. `endpoint` is the peer address of a node.
    pub async fn wipe(&self, order: &str, name: &str, endpoint: &str) -> anyhow::Result<()> {
        let Some(record) = self.claim(order).await? else { return Ok(()) };
        let arguments = [format!("--endpoint={endpoint}"), "--".to_owned(), name.to_owned()];
        self.fault(&record, "wipe", &arguments).await
    }

    /// Waits until no earlier attempt works on the order. `None` if one has carried it out.
    async fn claim(&self, order: &str) -> anyhow::Result<Option<OrderRecord>> {
        let record = OrderRecord::open(self.folder(), order).context("cannot record the order")?;
        let until = Instant::now() + CHANGE_MAX;
        loop {
            // In this order, because a command may print and exit between the two.
            let is_claimed = record.try_claim()?;
            if record.is_done()? {
                return Ok(None);
            }
            if is_claimed {
                return Ok(Some(record));
            }

            ensure!(Instant::now() < until, "an earlier attempt of this order has not ended");
            sleep(CHECK_PAUSE).await;
        }
    }

    async fn fault(
        &self,
        record: &OrderRecord,
        verb: &str,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        let program = crate::own_binary::path().context("cannot find the path of this binary")?;
        let mut child = Command::new(program)
            .args(["fault", verb, "--data-dir"])
            .arg(self.folder())
            .args(arguments)
            .env("TRISTREAM_UP_DIR", self.folder())
            .stdin(Stdio::null())
            .stdout(record.output()?)
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot run `tristream fault`")?;

        // The command prints a line once the fault is on, and goes on until it has ended it.
        loop {
            let has_exited = child.try_wait()?.is_some();
            if record.is_done()? {
                return Ok(());
            }
            if has_exited {
                let output = child.wait_with_output().await?;
                bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
            }
            sleep(CHECK_PAUSE).await;
        }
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
    pub async fn heal(&self, order: &str, name: &str) -> anyhow::Result<()> {
        // A full disk must not prevent healing, so the record is optional.
        let record = OrderRecord::open(self.folder(), &format!("{order}.{name}")).ok();
        if record.as_ref().is_some_and(|record| record.is_done().unwrap_or(false)) {
            return Ok(());
        }

        process::heal(&self.0, &[name.to_owned()]).await?;
        if let Some(mut record) = record {
            let _ = record.mark_done();
        }
        Ok(())
    }
}
