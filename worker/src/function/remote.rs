//! Invokes a function at a URL, and decides whose failure a response reports.
//!
//! Invariant: a handler that cannot start, or a gateway without a handler, is never the fault of
//! the records.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use tokio::sync::Mutex;
use tristream_http::{FetchError, Limits, Web};

use super::{Failure, PAYLOAD_BYTES_MAX, describe, function_error};
use crate::doubt::{Doubt, is_outage};
use crate::progress::Trouble;

/// The errors with which runtimes report that they cannot load the handler.
const OF_STARTING: [&str; 5] = [
    "Runtime.HandlerNotFound",
    "Runtime.ImportModuleError",
    "Runtime.InvalidEntrypoint",
    "Runtime.MalformedHandlerName",
    "Runtime.UserCodeSyntaxError",
];
const FUNCTION_ERROR: &str = "Lambda.FunctionError";
/// An event without records, for both mappings and transformations.
const EMPTY_EVENT: &[u8] = br#"{"Records":[],"records":[]}"#;

/// An Invoke URL.
pub(crate) struct Remote {
    pub(crate) url: Uri,
    pub(crate) web: Web,
}

type Reply = Result<Response<Bytes>, FetchError>;

impl Remote {
    pub(super) async fn invoke(
        &self,
        event: Bytes,
        time: Duration,
        doubt: &mut Doubt,
        trials: &Mutex<()>,
    ) -> Result<Bytes, Failure> {
        let send = || async { outcome(self.post(event.clone(), time).await) };
        let probe = || async {
            let reply = self.post(Bytes::from_static(EMPTY_EVENT), time).await;
            matches!(outcome(reply), Ok(Ok(_) | Err(Failure::Error(_))))
        };
        let result = match doubt.attempt(Some(trials), send, Result::is_err, probe).await {
            (Ok(result), _) => result,
            (Err(trouble), true) => Err(Failure::Error(trouble)),
            (Err(trouble), false) if trouble.code == FUNCTION_ERROR => {
                Err(Failure::Unavailable(Trouble { code: "Lambda.InitFailed", ..trouble }))
            }
            (Err(trouble), false) => Err(Failure::Unavailable(trouble)),
        };
        if !matches!(result, Err(Failure::Unavailable(_))) {
            *doubt = Doubt::default();
        }
        result
    }

    async fn post(&self, event: Bytes, time: Duration) -> Reply {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = Method::POST;
        parts.uri = self.url.clone();
        self.web.fetch(parts, event, Limits::while_moving(time, PAYLOAD_BYTES_MAX)).await
    }
}

/// The outer error is a failure that either the records or an outage may have caused.
fn outcome(reply: Reply) -> Result<Result<Bytes, Failure>, Trouble> {
    let response = match reply {
        Ok(response) => response,
        Err(error @ FetchError::Unreachable(..)) => {
            return Ok(Err(Failure::Unavailable(Trouble::new("Lambda.Unreachable", error))));
        }
        Err(error) => return Err(Trouble::new("Lambda.NoResponse", error)),
    };
    let body = response.body();
    let json = crate::response::parse(body).unwrap_or_default();
    // The emulator omits the header, and reports a timeout as plain text.
    let is_error = response.headers().contains_key("x-amz-function-error")
        || body.starts_with(b"Task timed out")
        || json.get("errorType").is_some();
    let trouble = |code| Trouble::of_response(code, &response);
    Ok(Err(match response.status().as_u16() {
        _ if OF_STARTING.iter().any(|kind| json["errorType"] == *kind) => {
            Failure::Unavailable(Trouble::new("Lambda.InitFailed", describe(body)))
        }
        _ if is_outage(response.status()) => Failure::Unavailable(trouble("Lambda.Refused")),
        413 => Failure::TooLarge(trouble(FUNCTION_ERROR)),
        // Amazon's Runtime Interface Emulator returns the same 502 whether the process exits while
        // it starts or because of a record.
        502 if is_error => return Err(Trouble::new(FUNCTION_ERROR, describe(body))),
        status if is_error && status != 403 => function_error(body),
        200..300 => return Ok(Ok(body.clone())),
        500 => Failure::Error(trouble(FUNCTION_ERROR)),
        _ => return Err(trouble("Lambda.Refused")),
    }))
}
