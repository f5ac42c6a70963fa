//! An error as a client receives it, and the errors that all services have in common.
//!
//! SDKs retry a request after a 500, a 503 and the throttling exceptions, and after nothing else.
//! Must not know how a protocol writes an error.

use http::StatusCode;

use crate::Members;

/// The longest text of a request that an error repeats, in bytes. AWS repeats everything; the
/// longest that a known test suite compares has 33 kB.
const ECHO_BYTES_MAX: usize = 64 << 10;

/// As much of a request's text as an error may repeat.
pub fn echo(text: &str) -> &str {
    &text[..text.floor_char_boundary(ECHO_BYTES_MAX)]
}

/// An error as a client receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exception {
    /// The name of its shape, which is sent as `__type`.
    pub name: &'static str,
    /// Its code in the Query protocol.
    pub query_code: &'static str,
    /// The HTTP status.
    pub status: StatusCode,
    /// The member that carries the message, and the message.
    pub message: Option<(&'static str, String)>,
}

impl Exception {
    /// An error of the caller (400) without a message.
    pub fn new(name: &'static str) -> Exception {
        Exception { name, query_code: name, status: StatusCode::BAD_REQUEST, message: None }
    }

    /// Sets the HTTP status.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Exception {
        Exception { status, ..self }
    }

    /// Sets the code for the Query protocol, where it differs from the name.
    #[must_use]
    pub fn with_query_code(self, query_code: &'static str) -> Exception {
        Exception { query_code, ..self }
    }

    /// Sets the member `message`.
    #[must_use]
    pub fn with_message(self, text: impl ToString) -> Exception {
        self.with_message_in("message", text)
    }

    /// Sets the message, for a shape that has another name for that member.
    #[must_use]
    pub fn with_message_in(self, member: &'static str, text: impl ToString) -> Exception {
        Exception { message: Some((member, text.to_string())), ..self }
    }

    /// The body cannot be parsed, or a member has the wrong type.
    pub fn serialization() -> Exception {
        Exception::new("SerializationException").with_query_code("MalformedInput")
    }

    /// Members violate constraints of the service model.
    pub fn validation() -> Exception {
        Exception::new("ValidationException").with_query_code("ValidationError")
    }

    /// A parameter has a value that the operation does not accept.
    pub fn invalid_parameter() -> Exception {
        Exception::new("InvalidParameterValueException").with_query_code("InvalidParameterValue")
    }

    /// The service has no such operation.
    pub fn unknown_operation() -> Exception {
        Exception::new("UnknownOperationException").with_query_code("InvalidAction")
    }

    /// The request exceeds a limit on its size.
    pub fn too_large() -> Exception {
        Exception::new("RequestEntityTooLargeException")
            .with_query_code("RequestEntityTooLarge")
            .with_status(StatusCode::PAYLOAD_TOO_LARGE)
    }

    /// The caller may not do this.
    pub fn access_denied() -> Exception {
        Exception::new("AccessDeniedException")
            .with_query_code("AccessDenied")
            .with_status(StatusCode::FORBIDDEN)
    }

    /// The server failed. The request may have had an effect.
    pub fn internal() -> Exception {
        Exception::new("InternalFailure").with_status(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The server cannot respond now. The request had no effect.
    pub fn unavailable() -> Exception {
        Exception::new("ServiceUnavailableException")
            .with_query_code("ServiceUnavailable")
            .with_status(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// The message, if there is one.
    pub fn text(&self) -> Option<&str> {
        self.message.as_ref().map(|(_, text)| text.as_str())
    }

    /// The members of the body in JSON and CBOR.
    pub fn members(&self) -> Members {
        self.add_message(Members::new().with("__type", self.name))
    }

    pub(crate) fn add_message(&self, members: Members) -> Members {
        match &self.message {
            Some((member, text)) => members.with(member, text.as_str()),
            None => members,
        }
    }

    /// Whose fault it is, in the terms of the Query protocol.
    pub(crate) fn fault(&self) -> &'static str {
        if self.status.is_server_error() { "Receiver" } else { "Sender" }
    }
}
