//! DynamoDB, as far as consumers of Kinesis use it for their leases. `tristream_tables` has the operations.
//!
//! Invariant: every response carries the CRC32 of its body, which some SDKs require. Must not know where the tables are.

use http::StatusCode;
use tristream_aws::{Exception, Model, Protocol};
use tristream_tables::{Call, OPERATIONS, Response};

use super::{Done, Handler, NO_OPERATION, Request, Service};
use crate::router;

/// DynamoDB.
pub static SERVICE: Service = Service {
    model: Model::new("DynamoDB", "dynamodb", &[Protocol::Json10])
        .with_target_prefix("DynamoDB_20120810"),
    handler: Handler::Custom {
        serve: |request| Box::pin(serve(request)),
        // Slow readers of records must not cost a consumer its leases.
        small_responses: &["GetItem", "PutItem", "UpdateItem", "DeleteItem"],
    },
};

async fn serve(request: Request<'_>) -> Done {
    let known = OPERATIONS.iter().find(|name| Some(**name) == request.operation);
    let result = call(request).await.unwrap_or_else(Response::from);
    let status = StatusCode::from_u16(result.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let (code, checksum) = (result.code(), crc32fast::hash(&result.body));
    let mut response = Protocol::Json10.response(status, result.body.into());
    response.headers_mut().insert("x-amz-crc32", checksum.into());
    Done::new(response, known.unwrap_or(&NO_OPERATION), code)
}

async fn call(request: Request<'_>) -> Result<Response, Exception> {
    let Request { context, caller, operation, body, .. } = request;
    let call = Call {
        account: caller.account.to_owned(),
        region: caller.region.to_owned(),
        operation: operation.unwrap_or_default().to_owned(),
        body,
        is_internal: false,
    };
    context.cluster()?.streams.call_tables(call, caller.call_id).await.map_err(
        |error| match error {
            router::Error::Unknown(why) => Exception::new("InternalServerError")
                .with_status(StatusCode::INTERNAL_SERVER_ERROR)
                .with_message(format!("The request may have taken effect ({why}). Try again.")),
            router::Error::Unavailable(why) => unavailable(why),
            other => unavailable(other.to_string()),
        },
    )
}

fn unavailable(why: String) -> Exception {
    Exception::unavailable().with_message(format!("This attempt had no effect ({why}). Try again."))
}
