//! Invokes a function at a URL, and decides whose failure a response reports.
//!
//! Invariant: a handler that cannot start, or a gateway without a handler, is never the fault of the records.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use tristream_http::{FetchError, Limits, Web};

use super::{Failure, PAYLOAD_BYTES_MAX, describe, function_error};
use crate::progress::Trouble;

/// The errors with which runtimes report that they cannot load the handler.
const OF_STARTING: [&str; 5] = [
    "Runtime.HandlerNotFound",
    "Runtime.ImportModuleError",
    "Runtime.InvalidEntrypoint",
    "Runtime.MalformedHandlerName",
    "Runtime.UserCodeSyntaxError",
];
/// An event without records, for both mappings and transformations.
const EMPTY_EVENT: &[u8] = br#"{"Records":[],"records":[]}"#;

/// An Invoke URL.
pub(crate) struct Remote {
    pub(crate) url: Uri,
    pub(crate) web: Web,
}

impl Remote {
    pub(super) async fn invoke(&self, event: Bytes, time: Duration) -> Result<Bytes, Failure> {
        let response = self.post(event.clone(), time).await?;
        match outcome(&response) {
            // Amazon's Runtime Interface Emulator returns the same 502 whether the process exits while it starts or
            // because of a record.
            Err(Failure::Error(trouble)) if response.status() == 502 => {
                let probe = self.post(Bytes::from_static(EMPTY_EVENT), time).await;
                if !probe.is_ok_and(|probe| probe.status().is_success()) {
                    return Err(Failure::Unavailable(Trouble {
                        code: "Lambda.InitFailed",
                        ..trouble
                    }));
                }
                // The handler may have been repaired just before the probe.
                outcome(&self.post(event, time).await?)
            }
            result => result,
        }
    }

    async fn post(&self, event: Bytes, time: Duration) -> Result<Response<Bytes>, Failure> {
        let (mut parts, ()) = Request::new(()).into_parts();
        (parts.method, parts.uri) = (Method::POST, self.url.clone());
        let response =
            self.web.fetch(parts, event, Limits::while_moving(time, PAYLOAD_BYTES_MAX)).await;
        response.map_err(|error| match error {
            FetchError::Unreachable(..) => {
                Failure::Unavailable(Trouble::new("Lambda.Unreachable", error))
            }
            FetchError::Interrupted(..) => Failure::Error(Trouble::new("Lambda.NoResponse", error)),
        })
    }
}

fn outcome(response: &Response<Bytes>) -> Result<Bytes, Failure> {
    let body = response.body();
    let json = crate::response::parse(body).unwrap_or_default();
    // The emulator omits the header, and reports a timeout as plain text.
    let is_error = response.headers().contains_key("x-amz-function-error")
        || body.starts_with(b"Task timed out")
        || json.get("errorType").is_some();
    let trouble = |code| Trouble::of_response(code, response);
    Err(match response.status().as_u16() {
        _ if OF_STARTING.iter().any(|kind| json["errorType"] == *kind) => {
            Failure::Unavailable(Trouble::new("Lambda.InitFailed", describe(body)))
        }
        413 => Failure::TooLarge(trouble("Lambda.FunctionError")),
        status if is_error && ![401, 403, 404, 429, 503].contains(&status) => function_error(body),
        200..300 => return Ok(body.clone()),
        500 => Failure::Error(trouble("Lambda.FunctionError")),
        _ => Failure::Unavailable(trouble("Lambda.Refused")),
    })
}
