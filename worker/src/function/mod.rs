//! A Lambda function: a command that the worker runs, or a URL that it invokes.
//!
//! Invariant: only an invocation that the function has received can count as its failure.

mod output;
mod process;
mod remote;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::process::Process;
pub(crate) use self::remote::Remote;
use crate::doubt::Doubt;
use crate::progress::{Progress, Trouble};

/// The largest event and the largest response, as at AWS.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 6 << 20;
/// The bound of `concurrency = "auto"`. Processes start on demand, and a shard uses one at a time.
const AUTO_CONCURRENCY: usize = 32;
/// A shard that waits this long for a handler says so.
const WAIT_NOTICE_TIME: Duration = Duration::from_secs(3);

/// A function. All jobs of a worker share its processes.
pub(crate) struct Function {
    name: String,
    reach: Reach,
    timeout: Duration,
    concurrency: usize,
    turns: Semaphore,
    idle: Mutex<Vec<Process>>,
    trials: tokio::sync::Mutex<()>,
    failed: Mutex<Option<Instant>>,
}

/// How a function is reached.
pub(crate) enum Reach {
    Program(Program),
    Url(Box<Remote>),
}

/// A runtime that fetches its events through the Runtime API.
pub(crate) struct Program {
    pub(crate) command: Vec<String>,
    pub(crate) directory: PathBuf,
    /// Replaces the environment of this process.
    pub(crate) environment: Option<BTreeMap<String, String>>,
    /// Whether its standard output is the result of the command, which is never dropped, instead of
    /// a log.
    pub(crate) prints_results: bool,
}

/// Why an invocation has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The function is not known to have received it, so it uses no retry.
    Unavailable(Trouble),
    /// The function has failed.
    Error(Trouble),
    /// The server refuses an event of this size.
    TooLarge(Trouble),
}

impl Function {
    pub(crate) fn new(name: &str, reach: Reach, timeout: Duration, concurrency: usize) -> Function {
        let turns = Semaphore::new(concurrency);
        let idle = Mutex::default();
        Function {
            name: name.to_owned(),
            reach,
            timeout,
            concurrency,
            turns,
            idle,
            trials: Default::default(),
            failed: Default::default(),
        }
    }

    /// Has the old processes replaced, so that corrected code takes effect.
    pub(crate) fn note_failure(&self) {
        *self.failed.lock() = Some(Instant::now());
    }

    /// Starts a process, and waits until it asks for an event.
    pub(crate) async fn warm_up(&self, region: &str) -> anyhow::Result<()> {
        if let Reach::Program(program) = &self.reach {
            let process = Process::start(self, program, region).await?;
            self.idle.lock().push(process);
        }
        Ok(())
    }

    /// Returns the function's response. `arn` is the name under which it is invoked.
    pub(crate) async fn invoke(
        &self,
        arn: &str,
        event: Bytes,
        doubt: &mut Doubt,
        progress: &Progress,
    ) -> Result<Bytes, Failure> {
        let mut turn = std::pin::pin!(self.turns.acquire());
        let _turn = loop {
            match tokio::time::timeout(WAIT_NOTICE_TIME, &mut turn).await {
                Ok(turn) => break turn,
                Err(_) => progress.advise(&self.shortage()),
            }
        };
        let program = match &self.reach {
            Reach::Program(program) => program,
            Reach::Url(remote) => {
                return remote.invoke(event, self.timeout, doubt, &self.trials).await;
            }
        };
        let idle = std::iter::from_fn(|| self.idle.lock().pop())
            .filter(|it| *self.failed.lock() < Some(it.old_from))
            .find_map(Process::if_alive);
        let mut process = match idle {
            Some(process) => process,
            None => {
                let started =
                    Process::start(self, program, arn.split(':').nth(3).unwrap_or_default()).await;
                started.map_err(|error| {
                    Failure::Unavailable(Trouble::new("Lambda.InitFailed", error))
                })?
            }
        };
        // A process that is dropped here, or with this future, is killed.
        let result = process.invoke(arn, event, self.timeout).await?;
        self.idle.lock().push(process);
        result.map_err(|body| function_error(&body)).inspect_err(|_| self.note_failure())
    }

    fn shortage(&self) -> Trouble {
        let remedy = match self.concurrency {
            ..AUTO_CONCURRENCY => "set concurrency = \"auto\"",
            _ => "raise concurrency",
        };
        let why = format!(
            "shards wait for a handler: {remedy} in worker.toml, or use consume --concurrency"
        );
        Trouble::new("Lambda.HandlersBusy", why)
    }
}

/// Parses the setting `concurrency`.
pub(crate) fn concurrency(text: &str) -> Result<usize, &'static str> {
    let count = if text == "auto" { Some(AUTO_CONCURRENCY) } else { text.parse().ok() };
    count
        .filter(|count| (1..=1_000).contains(count))
        .ok_or("concurrency must be 1 to 1000, or \"auto\"")
}

fn function_error(body: &[u8]) -> Failure {
    Failure::Error(Trouble::new("Lambda.FunctionError", describe(body)))
}

/// The type and the message in the body of an error.
fn describe(body: &[u8]) -> String {
    let error = crate::response::parse(body).unwrap_or_default();
    match (error["errorType"].as_str(), error["errorMessage"].as_str()) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        _ => String::from_utf8_lossy(body).into_owned(),
    }
}
