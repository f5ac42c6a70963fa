//! Runs a user's jq query in a child process, which has no secrets in its environment, and limited
//! time and memory.
//!
//! The child reads a line with its task and then the records, and writes a line for each of them.
//! Invariants: only the child parses the query. A record fails only by its own evaluation, never
//! because the machine is busy or the child was killed.

mod child;
mod dialect;
mod strptime;

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context, anyhow, bail, ensure};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tristream_client::UserRecord;

pub(crate) use self::child::serve;
use crate::progress::Trouble;

/// The child processes of one delivery.
const PROCESSES_MAX: usize = 2;
/// The exit code of a Rust program after a panic.
const PANIC: i32 = 101;

/// The values of a record's keys, or why it has none.
pub(crate) type Values = Result<Vec<String>, String>;

/// A query, and the keys that are taken from its result.
pub(crate) struct Query {
    task: Task,
    turns: Semaphore,
}

#[derive(Serialize, Deserialize)]
struct Task {
    query: String,
    keys: Vec<String>,
}

impl Query {
    /// Fails unless the query compiles.
    pub(crate) async fn new(query: String, keys: Vec<String>) -> Result<Query, Trouble> {
        let query = Query { task: Task { query, keys }, turns: Semaphore::new(PROCESSES_MAX) };
        query.run(&[]).await.map_err(|why| Trouble::new("Worker.InvalidQuery", why))?;
        Ok(query)
    }

    /// One result for each record.
    pub(crate) async fn evaluate(&self, records: &[UserRecord]) -> Result<Vec<Values>, Trouble> {
        let _turn = self.turns.acquire().await;
        let mut results = Vec::new();
        while results.len() < records.len() {
            let run = self.run(&records[results.len()..]).await;
            let (done, excess) = run.map_err(|why| Trouble::new("Worker.QueryInterrupted", why))?;
            results.extend(done.into_iter().chain(excess.map(|why| Err(why.to_owned()))));
        }
        Ok(results)
    }

    /// The results of one process, and the limit that it has exceeded on the next record, if any.
    async fn run(
        &self,
        records: &[UserRecord],
    ) -> anyhow::Result<(Vec<Values>, Option<&'static str>)> {
        let mut child = Command::new(tristream_cli::own_binary::path()?)
            .arg0(tristream_cli::NAME)
            .args(["worker", "--evaluate-query"])
            .env_clear()
            // Threads and reserved memory count toward the child's limit.
            .envs([
                ("TZ", "UTC0"),
                ("TOKIO_WORKER_THREADS", "1"),
                ("MIMALLOC_ARENA_RESERVE", "64MiB"),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the process for the query")?;

        let (input, output) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        let send = async {
            let mut input = BufWriter::new(input);
            input.write_all((serde_json::to_string(&self.task)? + "\n").as_bytes()).await?;
            for record in records {
                input
                    .write_all(format!("[{},{}]\n", record.arrival.0, record.data.len()).as_bytes())
                    .await?;
                input.write_all(&record.data).await?;
            }
            input.flush().await
        };

        let receive = async {
            let mut lines = BufReader::new(output).lines();
            let mut results = Vec::<Values>::new();
            while let Some(line) = lines.next_line().await? {
                results.push(serde_json::from_str(&line)?);
            }
            anyhow::Ok(results)
        };

        // If sending fails, the child's status says why.
        let (_, results) = tokio::join!(send, receive);
        let mut results = results?;
        let status = child.wait().await?;
        let excess = excess(status);
        ensure!(
            status.success() || excess.is_some(),
            "the process for the query has ended ({status})"
        );

        if results.is_empty() {
            bail!("MetadataExtractionQuery cannot be compiled: {}", excess.unwrap_or_default());
        }
        results.remove(0).map_err(|why| anyhow!("MetadataExtractionQuery is invalid: {why}"))?;
        Ok((results, excess))
    }
}

fn excess(status: ExitStatus) -> Option<&'static str> {
    match status.signal().and_then(Signal::from_named_raw) {
        Some(Signal::XCPU) => Some("the query needs more than a second of CPU time"),
        Some(Signal::ABORT | Signal::SEGV) => {
            Some("the query needs too much memory, or nests too deeply")
        }
        _ => (status.code() == Some(PANIC)).then_some("the query has crashed its interpreter"),
    }
}
