//! Outputs and exceptions in DynamoDB's JSON.

use bytes::Bytes;
use serde::Serialize;
use tristream_aws::Exception;

/// The exceptions that [`Response::code`] knows, by the namespace of their `__type`. The last is
/// the default.
const NAMESPACES: [(&str, &[&str]); 4] = [
    ("com.amazon.coral.validate", &["ValidationException"]),
    ("com.amazon.coral.availability", &["ThrottlingException"]),
    (
        "com.amazon.coral.service",
        &[
            "AccessDeniedException",
            "ExpiredTokenException",
            "IncompleteSignatureException",
            "InternalFailure",
            "InvalidSignatureException",
            "MissingAuthenticationTokenException",
            "RequestEntityTooLargeException",
            "SerializationException",
            "ServiceUnavailableException",
            "UnknownOperationException",
            "UnrecognizedClientException",
        ],
    ),
    (
        "com.amazonaws.dynamodb.v20120810",
        &[
            "ConditionalCheckFailedException",
            "IdempotentParameterMismatchException",
            "InternalServerError",
            "ItemCollectionSizeLimitExceededException",
            "LimitExceededException",
            "ProvisionedThroughputExceededException",
            "RequestLimitExceeded",
            "ResourceInUseException",
            "ResourceNotFoundException",
            "ServiceUnavailable",
            "TableNotFoundException",
            "TransactionCanceledException",
            "TransactionInProgressException",
        ],
    ),
];

/// A response of DynamoDB's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The output or the error in JSON.
    pub body: Bytes,
}

impl Response {
    /// `ok`, or the name of the exception. An exception that DynamoDB does not have is
    /// `UnknownError`.
    pub fn code(&self) -> &'static str {
        if self.status == 200 {
            return "ok";
        }
        // `__type` is the first member, so the item in a large error is not parsed.
        let name = self.body.split(|byte| b"#\"".contains(byte)).nth(4);
        let mut known = NAMESPACES.iter().flat_map(|(_, names)| names.iter().copied());
        known.find(|known| Some(known.as_bytes()) == name).unwrap_or("UnknownError")
    }
}

impl From<Exception> for Response {
    fn from(exception: Exception) -> Response {
        Json::exception(&exception).into_response(exception.status.as_u16())
    }
}

/// A JSON object that is written member by member.
pub(crate) struct Json(Vec<u8>);

impl Json {
    pub(crate) fn new() -> Json {
        Json(vec![b'{'])
    }

    /// The members that every exception has.
    pub(crate) fn exception(exception: &Exception) -> Json {
        let [.., default] = &NAMESPACES;
        let known = NAMESPACES.iter().find(|(_, names)| names.contains(&exception.name));
        let name = format!("{}#{}", known.unwrap_or(default).0, exception.name);
        let json = Json::new().with("__type", name);
        exception.message.iter().fold(json, |json, (member, text)| json.with(member, text))
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Serialize) -> Json {
        if self.0.len() > 1 {
            self.0.push(b',');
        }
        for part in ["\"", name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        serde_json::to_writer(&mut self.0, &value).expect("all maps have strings as keys");
        self
    }

    pub(crate) fn with_some(self, name: &'static str, value: Option<impl Serialize>) -> Json {
        value.into_iter().fold(self, |json, value| json.with(name, value))
    }

    pub(crate) fn into_response(mut self, status: u16) -> Response {
        self.0.push(b'}');
        // The caller keeps responses and counts their lengths, so they hold no spare capacity.
        Response { status, body: self.0.into_boxed_slice().into() }
    }
}

/// Leaves out the members of an object that are null, as DynamoDB does.
pub(crate) fn without_nulls(mut object: serde_json::Value) -> serde_json::Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}
