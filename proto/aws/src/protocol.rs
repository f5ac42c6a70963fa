//! The protocols in which AWS clients call: their content types, and how each reads an input and
//! writes an output.
//!
//! Must not know what an operation means.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};

use crate::cbor::{self, TimeUnit};
use crate::write::written;
use crate::{Exception, Members, json, query, xml};

/// How a request names its operation, and how inputs and outputs are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// JSON 1.0. The header `X-Amz-Target` names the operation.
    Json10,
    /// JSON 1.1, which differs from 1.0 only in its content type.
    Json11,
    /// JSON 1.1 encoded as CBOR, with times in milliseconds. The AWS SDKs for Java use it.
    Cbor11,
    /// Smithy's RPC v2 CBOR. The path names the operation.
    RpcV2Cbor,
    /// A form, whose field `Action` names the operation. Responses are XML.
    Query,
    /// The method and the path name the operation. Bodies are JSON.
    RestJson,
}

impl Protocol {
    /// The content type of its requests.
    pub const fn content_type(self) -> &'static str {
        match self {
            Protocol::Json10 => "application/x-amz-json-1.0",
            Protocol::Json11 => "application/x-amz-json-1.1",
            Protocol::Cbor11 => "application/x-amz-cbor-1.1",
            Protocol::RpcV2Cbor => "application/cbor",
            Protocol::Query => "application/x-www-form-urlencoded",
            Protocol::RestJson => "application/json",
        }
    }

    /// Whether the header `X-Amz-Target` names the operation.
    pub const fn has_target(self) -> bool {
        matches!(self, Protocol::Json10 | Protocol::Json11 | Protocol::Cbor11)
    }

    /// Reads a body, which must be one structure of at most `values_max` values.
    pub fn decode(self, body: &[u8], values_max: usize) -> Result<Members, Exception> {
        let cbor = |unit| {
            let malformed =
                || Exception::serialization().with_message("The body is not a valid CBOR map.");
            cbor::decode(body, unit, values_max).ok_or_else(malformed)
        };
        match self {
            Protocol::RestJson if body.is_empty() => Ok(Members::new()),
            Protocol::Json10 | Protocol::Json11 | Protocol::RestJson => {
                json::decode(body, values_max)
                    .map_err(|error| Exception::serialization().with_message(error))
            }
            Protocol::Cbor11 => cbor(TimeUnit::Milliseconds),
            Protocol::RpcV2Cbor => cbor(TimeUnit::Seconds),
            Protocol::Query => query::decode(body, values_max),
        }
    }

    /// Writes a structure. In the Query protocol, the result is a sequence of XML elements without
    /// a root.
    pub fn encode(self, members: &Members) -> Vec<u8> {
        let cbor = |unit| written(cbor::Writer::new(unit), members).into_bytes();
        match self {
            Protocol::Json10 | Protocol::Json11 | Protocol::RestJson => {
                written(json::Writer::default(), members).into_bytes()
            }
            Protocol::Cbor11 => cbor(TimeUnit::Milliseconds),
            Protocol::RpcV2Cbor => cbor(TimeUnit::Seconds),
            Protocol::Query => written(xml::Writer::default(), members).into_string().into_bytes(),
        }
    }

    /// A response with an encoded body and the headers of this protocol.
    pub fn response(self, status: StatusCode, body: Vec<u8>) -> Response<Bytes> {
        let content_type = match self {
            Protocol::Query => Some("text/xml"),
            Protocol::RpcV2Cbor if body.is_empty() => None,
            _ => Some(self.content_type()),
        };
        let mut response = Response::new(body.into());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        if self == Protocol::RpcV2Cbor {
            headers.insert("smithy-protocol", HeaderValue::from_static("rpc-v2-cbor"));
        }
        response
    }
}
