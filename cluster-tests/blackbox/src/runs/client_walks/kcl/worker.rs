//! A KCL worker as a process: its start, its output, and its end.
//!
//! Invariants: dropping a `Worker` kills it, and all of its output is in a log file that every
//! error names.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::progress::Progress;
use crate::runs::client_walks::catalog::Client;
use crate::runs::client_walks::kit;
use crate::runs::client_walks::process::{self, Servers};
use crate::runs::client_walks::rust_sdk::Records;

/// For each wait on a busy machine. The KCL itself sleeps for up to 30 s before it creates the
/// first leases.
const WAIT_LIMIT: Duration = Duration::from_secs(240);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// When each key last delivered a record, and the longest wait for the next.
#[derive(Default)]
struct Pauses {
    last: HashMap<String, Instant>,
    longest: Duration,
}

impl Pauses {
    fn note(&mut self, line: &str) {
        let key = line.strip_prefix("record ").and_then(|rest| rest.split(' ').nth(1));
        if let Some(last) = key.and_then(|key| self.last.insert(key.to_owned(), Instant::now())) {
            self.longest = self.longest.max(last.elapsed());
        }
    }
}

/// A running worker.
pub(super) struct Worker {
    process: Child,
    progress: Arc<Mutex<Progress>>,
    pauses: Arc<Mutex<Pauses>>,
    /// One task for each of its two outputs.
    readers: JoinSet<std::io::Result<()>>,
    log: PathBuf,
    _home: tempfile::TempDir,
}

impl Worker {
    /// Starts the client's worker with one node as its only endpoint. `role` names its log file.
    pub(super) fn start(
        client: &Client,
        servers: &Servers<'_>,
        role: &str,
    ) -> anyhow::Result<Worker> {
        let home = tempfile::Builder::new().prefix("tristream-walk-").tempdir()?;
        let kit = client.kit.context("a worker needs a kit")?;
        let log = kit::directory(kit).join(format!("{}-{role}.log", client.name));
        let file = Arc::new(File::create(&log)?);
        let mut command = process::command(client, servers, home.path())?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().context("cannot be started")?;

        let progress = Arc::new(Mutex::new(Progress::default()));
        let pauses = Arc::new(Mutex::new(Pauses::default()));
        let mut readers = JoinSet::new();
        let stdout = process.stdout.take().context("no standard output")?;
        readers.spawn(read(stdout, file.clone(), progress.clone(), pauses.clone()));
        let stderr = process.stderr.take().context("no standard error")?;
        readers.spawn(read(stderr, file, progress.clone(), pauses.clone()));
        Ok(Worker { process, progress, pauses, readers, log, _home: home })
    }

    /// Waits until it has read exactly `sent`, and has checkpointed all of it.
    pub(super) async fn wait_checkpointed(&mut self, sent: &Records) -> anyhow::Result<()> {
        let waited = self.wait(|progress| progress.remaining(sent)).await;
        self.naming_log(waited)
    }

    /// Waits until it has taken the leases of all these shards.
    pub(super) async fn wait_took(&mut self, shards: &[String]) -> anyhow::Result<()> {
        let missing = |progress: &Progress| {
            let missing = shards.iter().find(|shard| !progress.took.contains(*shard));
            Ok(missing.map(|shard| format!("the lease of {shard} is not taken")))
        };
        let waited = self.wait(missing).await;
        self.naming_log(waited)
    }

    /// The longest time between two records of one key.
    pub(super) fn longest_pause(&self) -> Duration {
        self.pauses.lock().longest
    }

    /// Stops it with SIGTERM, and checks that it has read nothing but `sent` by its end.
    pub(super) async fn stop(mut self, sent: &Records) -> anyhow::Result<()> {
        let stopped = async {
            self.progress.lock().stopping = true;
            let pid = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
            kill_process(pid.context("the worker has already exited")?, Signal::TERM)?;
            self.process.wait().await?;
            while let Some(ended) = self.readers.join_next().await {
                ended??;
            }
            self.progress.lock().remaining(sent).map(drop)
        };
        let stopped = tokio::time::timeout(WAIT_LIMIT, stopped).await;
        self.naming_log(stopped.context("the worker does not exit").and_then(|stopped| stopped))
    }

    /// `kill -9`, so that it releases nothing.
    pub(super) async fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.process.kill().await?)
    }

    /// Waits until `remaining` names nothing more. Unlike in `admin::wait`, an error ends the wait.
    async fn wait(
        &mut self,
        remaining: impl Fn(&Progress) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let Some(remaining) = remaining(&self.progress.lock())? else { return Ok(()) };
            if let Some(status) = self.process.try_wait()? {
                bail!("the worker ended with {status}, and {remaining}");
            }
            ensure!(begun.elapsed() < WAIT_LIMIT, "after {} s, {remaining}", WAIT_LIMIT.as_secs());
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn naming_log(&self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        result.map_err(|error| {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let end = crate::command::tail(&log, process::ERROR_LINES);
            anyhow::anyhow!("{error:#}\n{} ends with:\n{end}", self.log.display())
        })
    }
}

async fn read(
    output: impl AsyncRead + Unpin,
    log: Arc<File>,
    progress: Arc<Mutex<Progress>>,
    pauses: Arc<Mutex<Pauses>>,
) -> std::io::Result<()> {
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        progress.lock().note(&line);
        pauses.lock().note(&line);
        (&*log).write_all(format!("{line}\n").as_bytes())?;
    }
    Ok(())
}

/// The version of the KCL that is installed for a client, from the name of its file.
pub(super) fn version(client: &Client) -> Option<String> {
    let jars = std::fs::read_dir(kit::directory(client.kit?).join("target/dependency")).ok()?;
    jars.flatten().find_map(|jar| {
        let name = jar.file_name().into_string().ok()?;
        let version = name.strip_prefix("amazon-kinesis-client-")?.strip_suffix(".jar")?;
        version.starts_with(|first: char| first.is_ascii_digit()).then(|| version.to_owned())
    })
}
