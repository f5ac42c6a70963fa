//! `/console/`: the files of the page, and under `api/` what it asks and orders.
//!
//! Invariants: no answer here lets another site read or frame it; every question and change passes the `guard`, and a change
//! of faults also the rule of `/admin/v1/faults`. Must not know how an answer is gathered.

mod files;
mod guard;
mod questions;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use hyper::body::Body;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::{Semaphore, watch};

use super::faults::{OFF, error, no_body, told};
use super::reply::{Answer, answer as reply};
use super::{Origins, Server, body};
use crate::console::{Console, Error};
use crate::consumer_groups::lag::Lag;
use crate::router;
use guard::Guard;

/// Requests to the API that the node works on at a time.
const REQUESTS_MAX: usize = 32;
/// Bytes of one order, and so of a record that is put by hand.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_WAIT: Duration = Duration::from_secs(5);

const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

/// The console as the server has it.
pub(super) struct Site {
    /// Empty until the node has joined its cluster.
    console: Arc<OnceLock<Arc<Console>>>,
    lag: watch::Receiver<Option<Arc<Lag>>>,
    guard: Guard,
    requests: Semaphore,
}

impl Server {
    /// Serves the console, and refuses the requests of all web pages but those of `origins`.
    pub fn with_console(
        self,
        console: Arc<OnceLock<Arc<Console>>>,
        lag: watch::Receiver<Option<Arc<Lag>>>,
        origins: Origins,
    ) -> Server {
        let guard = Guard::new(self.entropy.uuid(), origins);
        let site = Site { console, lag, guard, requests: Semaphore::new(REQUESTS_MAX) };
        Server { console: Some(site), ..self }
    }
}

/// Whether a request is for the console. Kinesis takes its operations on any path.
pub(super) fn is_for(parts: &Parts) -> bool {
    let rest = parts.uri.path().strip_prefix("/console");
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        && !parts.headers.contains_key("x-amz-target")
}

impl Site {
    /// Refuses a request that is not for the console, if it comes from a foreign web page.
    pub(super) fn check_caller(&self, parts: &Parts) -> Result<(), String> {
        self.guard.check_caller(parts)
    }

    /// Answers a request for the console; `from` is the address of the caller.
    pub(super) async fn answer<B>(
        &self,
        server: &Server,
        from: IpAddr,
        parts: &Parts,
        body: B,
    ) -> Answer
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let mut answer = match (&parts.method, parts.uri.path().strip_prefix("/console/")) {
            (&Method::GET | &Method::HEAD, None) => {
                let mut moved = reply(StatusCode::PERMANENT_REDIRECT, None, "");
                moved.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
                moved
            }
            (&Method::GET | &Method::HEAD, Some(path)) => self.get(path, parts).await,
            (&Method::POST, Some(path @ ("api/change" | "api/fault"))) => {
                let is_fault = path == "api/fault";
                match self.refusal(server, from, parts, is_fault) {
                    Some((status, why)) => error(status, &why),
                    None => match body::take(body, BODY_BYTES_MAX, &server.bodies, BODY_WAIT).await
                    {
                        Ok(body) => self.work(|it| order(it, parts, is_fault, &body)).await,
                        Err(refusal) => no_body(refusal),
                    },
                }
            }
            _ => error(StatusCode::METHOD_NOT_ALLOWED, "the console does not support this request"),
        };
        for (name, value) in HEADERS {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }

    async fn get(&self, path: &str, parts: &Parts) -> Answer {
        let Some(question) = path.strip_prefix("api/") else {
            return files::get(path).unwrap_or_else(not_found);
        };
        if let Err(why) = self.guard.check_reader(parts) {
            return error(StatusCode::FORBIDDEN, &why);
        }
        if question == "token" {
            return match self.guard.token(parts) {
                Ok(token) => told(StatusCode::OK, &json!({ "token": token })),
                Err(why) => error(StatusCode::FORBIDDEN, &why),
            };
        }
        let query = parts.uri.query().unwrap_or_default();
        let lag = self.lag.borrow().clone();
        self.work(|console| questions::answer(console, lag, question, query)).await
    }

    fn refusal(
        &self,
        server: &Server,
        from: IpAddr,
        parts: &Parts,
        is_fault: bool,
    ) -> Option<(StatusCode, String)> {
        match (self.guard.check_change(parts), &server.faults) {
            (Err(why), _) => Some((StatusCode::FORBIDDEN, why)),
            _ if !is_fault => None,
            (_, None) => Some((StatusCode::FORBIDDEN, OFF.to_owned())),
            (_, Some(control)) => control.refusal_of_caller(from, &parts.headers),
        }
    }

    async fn work<'a, F>(&'a self, work: impl FnOnce(&'a Arc<Console>) -> F) -> Answer
    where
        F: Future<Output = Result<Answer, Error>>,
    {
        let Some(console) = self.console.get() else {
            let why = "the node has not yet joined its cluster";
            return error(StatusCode::SERVICE_UNAVAILABLE, why);
        };
        let Ok(_permit) = self.requests.try_acquire() else { return no_body(body::Refusal::Busy) };
        work(console).await.unwrap_or_else(|why| error(status(&why), &why.to_string()))
    }
}

async fn order(
    console: &Console,
    parts: &Parts,
    is_fault: bool,
    body: &[u8],
) -> Result<Answer, Error> {
    if is_fault {
        console.fault(parsed(body)?, parts.headers.get(AUTHORIZATION)).await?;
        return Ok(told(StatusCode::OK, &json!({})));
    }
    let number = console.change(parsed(body)?).await?;
    Ok(told(StatusCode::OK, &json!({ "number": number })))
}

fn parsed<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|why| Error::Invalid(why.to_string()))
}

fn not_found() -> Answer {
    error(StatusCode::NOT_FOUND, "no such page: the console is at /console/")
}

fn status(error: &Error) -> StatusCode {
    use router::Error::{NoShard, StreamNotFound};
    use tristream_proto::domain::Retry;
    match error {
        Error::Unauthorized(_) => StatusCode::UNAUTHORIZED,
        Error::Failed(_) => StatusCode::BAD_GATEWAY,
        Error::Router(StreamNotFound(_) | NoShard(_)) => StatusCode::NOT_FOUND,
        Error::Router(error) if error.retry() != Retry::Never => StatusCode::SERVICE_UNAVAILABLE,
        Error::Invalid(_) | Error::Router(_) => StatusCode::BAD_REQUEST,
    }
}
