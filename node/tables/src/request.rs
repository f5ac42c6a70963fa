//! A call as it arrives, its parsed form, and its response.

use std::io;

use bytes::Bytes;
use tristream_aws::Exception;
use tristream_proto::domain::Timestamp;

use crate::Draft;

/// The names of the operations that clients may call.
pub const OPERATIONS: &[&str] = &[];

/// A call of DynamoDB's API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The caller's account.
    pub account: String,
    /// The caller's region.
    pub region: String,
    /// The operation, such as `PutItem`.
    pub operation: String,
    /// Its input in JSON.
    pub body: Bytes,
    /// Whether the cluster itself calls. Only it may change the tables whose names begin with `tristream.`, and call
    /// `ListAllTables`.
    pub is_internal: bool,
}

/// A response of DynamoDB's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The output or the error in JSON.
    pub body: Bytes,
}

impl Response {
    /// `ok`, or the name of the exception.
    pub fn code(&self) -> &'static str {
        if self.status == 200 { "ok" } else { "InternalServerError" }
    }
}

impl From<Exception> for Response {
    fn from(exception: Exception) -> Response {
        let body = serde_json::json!({"__type": exception.name, "message": exception.text()});
        Response { status: exception.status.as_u16(), body: body.to_string().into() }
    }
}

/// A call that has passed every check that needs no rows.
#[derive(Debug)]
pub struct Request {}

impl Request {
    /// Parses and validates a call.
    pub fn parse(_call: &Call) -> Result<Request, Response> {
        Err(Exception::unknown_operation().into())
    }

    /// Whether it may change rows.
    pub fn is_write(&self) -> bool {
        false
    }

    /// The `ClientRequestToken` of a transaction.
    pub fn token(&self) -> Option<&str> {
        None
    }

    /// Evaluates the request. If the response is an error, `rows` is unchanged.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn run(&self, _rows: &mut Draft<'_>, _now: Timestamp) -> io::Result<Response> {
        Ok(Exception::unknown_operation().into())
    }
}

/// Deletes up to `items_max` items whose time to live has ended. The work does not grow with the other items.
///
/// # Errors
/// The rows cannot be read.
pub fn expire(_rows: &mut Draft<'_>, _now: Timestamp, _items_max: usize) -> io::Result<()> {
    Ok(())
}
