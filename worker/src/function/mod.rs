//! A Lambda function: a command that the worker runs, or a URL that it invokes.
//!
//! Invariant: only an invocation that the function has received can count as its failure.

mod process;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;
use tristream_cli::http::{FetchError, Limits, fetch};

use self::process::Process;
use crate::progress::Trouble;

/// The largest event and the largest response, as at AWS.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 6 << 20;

/// A function. All jobs of a worker share its processes.
pub(crate) struct Function {
    name: String,
    reach: Reach,
    timeout: Duration,
    turns: Semaphore,
    idle: Mutex<Vec<Process>>,
}

/// How a function is reached.
pub(crate) enum Reach {
    Program(Program),
    Url(Uri),
}

/// A runtime that fetches its events through the Runtime API.
pub(crate) struct Program {
    pub(crate) command: Vec<String>,
    pub(crate) directory: PathBuf,
    /// Replaces the environment of this process.
    pub(crate) environment: Option<BTreeMap<String, String>>,
}

/// Why an invocation has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The function has not received it, so it uses no retry.
    Unavailable(Trouble),
    /// The function has failed.
    Error(Trouble),
}

impl Function {
    pub(crate) fn new(name: &str, reach: Reach, timeout: Duration, concurrency: usize) -> Function {
        let (turns, idle) = (Semaphore::new(concurrency), Mutex::default());
        Function { name: name.to_owned(), reach, timeout, turns, idle }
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
    pub(crate) async fn invoke(&self, arn: &str, event: Bytes) -> Result<Bytes, Failure> {
        let _turn = self.turns.acquire().await;
        let program = match &self.reach {
            Reach::Program(program) => program,
            Reach::Url(url) => return self.post(url, event).await,
        };
        let idle = std::iter::from_fn(|| self.idle.lock().pop()).find_map(Process::if_alive);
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
        result.map_err(|body| function_error(&body))
    }

    async fn post(&self, url: &Uri, event: Bytes) -> Result<Bytes, Failure> {
        let (mut parts, ()) = Request::new(()).into_parts();
        (parts.method, parts.uri) = (http::Method::POST, url.clone());
        let response = fetch(parts, event, Limits::new(self.timeout, PAYLOAD_BYTES_MAX)).await;
        let response = response.map_err(|error| match error {
            FetchError::Unreachable(..) => {
                Failure::Unavailable(Trouble::new("Lambda.Unreachable", error))
            }
            FetchError::Interrupted(..) => Failure::Error(Trouble::new("Lambda.NoResponse", error)),
        })?;
        // Amazon's Runtime Interface Emulator omits the header, and reports a timeout as plain text.
        let body = serde_json::from_slice::<Value>(response.body());
        let is_error = response.headers().contains_key("x-amz-function-error")
            || response.body().starts_with(b"Task timed out")
            || body.is_ok_and(|body| body.get("errorType").is_some());
        match response.status() {
            _ if is_error => Err(function_error(response.body())),
            status if status.is_success() => Ok(response.into_body()),
            StatusCode::INTERNAL_SERVER_ERROR
            | StatusCode::BAD_GATEWAY
            | StatusCode::PAYLOAD_TOO_LARGE => {
                Err(Failure::Error(Trouble::of_response("Lambda.FunctionError", &response)))
            }
            _ => Err(Failure::Unavailable(Trouble::of_response("Lambda.Refused", &response))),
        }
    }
}

fn function_error(body: &[u8]) -> Failure {
    Failure::Error(Trouble::new("Lambda.FunctionError", describe(body)))
}

/// The type and the message in the body of an error.
fn describe(body: &[u8]) -> String {
    let error: Value = serde_json::from_slice(body).unwrap_or_default();
    match (error["errorType"].as_str(), error["errorMessage"].as_str()) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        _ => String::from_utf8_lossy(body).into_owned(),
    }
}
