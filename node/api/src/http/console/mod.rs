//! `/console/`: the files of the page, and under `api/` what it asks and orders.
//!
//! Invariants: no answer here lets another site read or frame it; every question and change passes
//! the `guard`, or on an enforced cluster needs a permission, and a change of faults also follows
//! the rule of `/admin/v1/faults`. Must not know how an answer is gathered.

mod failure;
mod files;
mod guard;
mod probe;
mod questions;
mod rights;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use hyper::body::Body;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tristream_base::trust::Stage;
use tristream_console::{Change, Click, Console, Error, FaultRight, OwnFaults};
use tristream_security::token::Purpose;
use tristream_services::access::{Attempt, Call, Class, Need, OBSERVE};
use tristream_services::consumer_groups::lag::Lag;

use super::access::{Head, TOKENS, refused};
use super::faults::{OFF, error, error_code, no_body, told};
use super::query::Query;
use super::reply::{Answer, answer as reply};
use super::{Origins, Server, body};
use failure::Intent;
use guard::Guard;
use rights::Observer;

/// Requests to the API that the node works on at a time.
const REQUESTS_MAX: usize = 32;
/// Bytes of one order. The page puts records of up to 64 KiB, and JSON may take six bytes for one.
const BODY_BYTES_MAX: usize = 512 << 10;
const BODY_WAIT: Duration = Duration::from_secs(5);
const SESSION_LIFE: Duration = Duration::from_secs(12 * 60 * 60);

const HEADERS: [(&str, &str); 3] = [
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

/// The console as the server has it.
pub(super) struct Site {
    /// Empty until the node has joined its cluster.
    console: Arc<OnceLock<Arc<Console>>>,
    pub(super) lag: watch::Receiver<Option<Arc<Lag>>>,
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
    pub(super) fn check_caller(&self, parts: &Parts, request_id: &str) -> Result<(), String> {
        self.guard.check_caller(parts, request_id)
    }

    /// Refuses to show `/metrics` or `/admin` to a page whose name was pointed at an open node.
    /// Over TLS, the browser would have refused the certificate.
    pub(super) fn check_monitor(&self, head: Head<'_>) -> Result<(), Answer> {
        let Head { server, parts, remote, .. } = head;
        let path = parts.uri.path();
        let is_read = parts.method == Method::GET || parts.method == Method::HEAD;
        let shows_names = is_read && (path == "/metrics" || path.starts_with("/admin/"));

        if !shows_names || is_enforced(head) || server.guard.is_over_tls(remote, &parts.headers) {
            return Ok(());
        }
        self.guard.check_monitor(parts).map_err(|why| error(StatusCode::FORBIDDEN, &why))
    }

    /// Answers a request for the console.
    pub(super) async fn answer<B>(&self, head: Head<'_>, body: B) -> Answer
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let Head { server, parts, .. } = head;
        let mut answer = match (&parts.method, parts.uri.path().strip_prefix("/console/")) {
            (&Method::GET | &Method::HEAD, None) => {
                let mut moved = reply(StatusCode::PERMANENT_REDIRECT, None, "");
                moved.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
                moved
            }
            (&Method::GET | &Method::HEAD, Some(path)) => {
                self.get(path, head).await.unwrap_or_else(|refused| refused)
            }
            (&Method::POST, Some(path @ ("api/change" | "api/fault" | "api/probe"))) => {
                let is_fault = path == "api/fault";
                match self.refusal(head, is_fault) {
                    Some((status, why)) => error(status, &why),
                    None => match body::take(body, BODY_BYTES_MAX, &server.bodies, BODY_WAIT).await
                    {
                        Ok(body) if path == "api/probe" => Box::pin(self.probe(head, &body))
                            .await
                            .unwrap_or_else(|refused| refused),
                        Ok(body) => self
                            .order(head, is_fault, &body)
                            .await
                            .unwrap_or_else(|refused| refused),
                        Err(refusal) => no_body(refusal),
                    },
                }
            }
            _ => error(StatusCode::METHOD_NOT_ALLOWED, "the console does not support this request"),
        };

        for (name, value) in
            HEADERS.into_iter().chain([("content-security-policy", files::policy())])
        {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }

    /// The queues with their counts, for a caller who may observe.
    pub(super) async fn queues(&self) -> Answer {
        self.work(Intent::Question, |console| async {
            Ok(told(StatusCode::OK, &console.queues().await))
        })
        .await
    }

    /// `None` until the node has joined its cluster, and unless it allows faults.
    pub(super) fn own_faults(&self) -> Option<&Arc<OwnFaults>> {
        self.console.get()?.own_faults()
    }

    async fn get(&self, path: &str, head: Head<'_>) -> Result<Answer, Answer> {
        let Some(question) = path.strip_prefix("api/") else {
            return files::get(path).ok_or_else(not_found);
        };
        let forbidden = |why: String| error(StatusCode::FORBIDDEN, &why);
        if !is_enforced(head) {
            self.guard.check_reader(head.parts).map_err(forbidden)?;
        }
        if question == "session" {
            return open_session(head).await;
        }
        let page = |call: Call| async move {
            if question == "token" {
                let token =
                    if call.is_enforced() { Ok(String::new()) } else { self.guard.token(head) };
                return token
                    .map_or_else(forbidden, |it| told(StatusCode::OK, &json!({ "token": it })));
            }
            let query = head.parts.uri.query().unwrap_or_default();
            let lag = self.lag.borrow().clone();
            // The check of a reshard is the first step of its order.
            let intent = if question == "check" { Intent::Order } else { Intent::Question };
            self.work(intent, |console| {
                questions::answer(Observer::new(console, &call), lag, question, query)
            })
            .await
        };
        Ok(head.observe("GetConsole", page).await)
    }

    fn refusal(&self, head: Head<'_>, is_fault: bool) -> Option<(StatusCode, String)> {
        match (self.guard.check_change(head), &head.server.faults) {
            (Err(why), _) if !is_enforced(head) => Some((StatusCode::FORBIDDEN, why)),
            (_, None) if is_fault => Some((StatusCode::FORBIDDEN, OFF.to_owned())),
            _ => None,
        }
    }

    async fn order(&self, head: Head<'_>, is_fault: bool, body: &Bytes) -> Result<Answer, Answer> {
        if is_fault && let Some(control) = &head.server.faults {
            let call = control.admit(head, "ConsoleFault", body).await?;
            let right = fault_right(head, &call);
            let fault = async |console: &Arc<Console>| {
                console.fault(parsed(body)?, &click(head)?, right).await?;
                Ok(told(StatusCode::OK, &json!({})))
            };
            let running = call.begin(|| super::faults::parameters(body));
            let response = self.work(Intent::Order, fault).await;
            running.finish(error_code(&response));
            return Ok(response);
        }
        let attempt = head.attempt("ConsoleChange", Class::Change);
        let call = head.admit(attempt, (Some(body), TOKENS), OBSERVE).await?;
        let change: Change = parsed(body).map_err(|why| invalid(&call, &why))?;
        let (action, stream) = change.permission();
        let parameters = change.parameters();
        call.permit(&[Need::of_stream(action, stream)]).await.map_err(|it| refused(&it))?;
        let change = async |console: &Arc<Console>| {
            let number = console.change(change, &click(head)?).await?;
            Ok(told(StatusCode::OK, &json!({ "number": number })))
        };
        let running = call.begin(|| parameters.clone());
        let response = self.work(Intent::Order, change).await;
        running.finish(error_code(&response));
        Ok(response)
    }

    async fn work<'a, F>(
        &'a self,
        intent: Intent,
        work: impl FnOnce(&'a Arc<Console>) -> F,
    ) -> Answer
    where
        F: Future<Output = Result<Answer, Error>>,
    {
        let Some(console) = self.console.get() else {
            let why = "the node has not yet joined its cluster";
            return error(StatusCode::SERVICE_UNAVAILABLE, why);
        };
        let Ok(_permit) = self.requests.try_acquire() else { return no_body(body::Refusal::Busy) };
        match work(console).await {
            Ok(response) => response,
            Err(error) => failure::response(console, &error, intent).await,
        }
    }
}

/// The click whose order a request is.
fn click(head: Head<'_>) -> Result<Click, Error> {
    let given = Query::of(head.parts).optional("click")?;
    Ok(given.unwrap_or_else(|| Click::minted(&*head.server.entropy)))
}

/// Audits and refuses a request whose body is invalid.
fn invalid(call: &Call, why: &Error) -> Answer {
    let response = error(StatusCode::BAD_REQUEST, &format!("{why}. Nothing was changed."));
    call.finish(|| Value::Null, error_code(&response));
    response
}

/// The right of a `call` that was admitted to change faults.
fn fault_right<'a>(head: Head<'a>, call: &Call) -> FaultRight<'a> {
    match call.principal() {
        Some(_) => FaultRight::Key,
        None => FaultRight::Token(head.parts.headers.get(AUTHORIZATION)),
    }
}

/// Without cookies, another site can do nothing here that it could not do from anywhere.
fn is_enforced(head: Head<'_>) -> bool {
    head.server.guard.parts.trust.stage() == Stage::Enforced
}

/// Exchanges the token in the link of `tristream console` for that of a session.
async fn open_session(head: Head<'_>) -> Result<Answer, Answer> {
    let attempt = Attempt { is_strict: true, ..head.attempt("ConsoleLogin", Class::Change) };
    let call = head.admit(attempt, (None, &[Purpose::Login]), OBSERVE).await?;
    let session = call.issue_token(Purpose::Session, SESSION_LIFE).map(|(token, _)| token);
    call.finish(|| Value::Null, None);
    Ok(told(StatusCode::OK, &json!({ "session": session })))
}

fn parsed<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|why| Error::Invalid(why.to_string()))
}

fn not_found() -> Answer {
    error(StatusCode::NOT_FOUND, "no such page: the console is at /console/")
}
