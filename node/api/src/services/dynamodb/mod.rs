//! DynamoDB, as far as consumers of Kinesis use it for their leases. `tristream_tables` has the
//! operations.
//!
//! Invariant: every response carries the CRC32 of its body, which some SDKs require. Must not know
//! where the tables are.

use http::StatusCode;
use serde_json::json;
use tristream_aws::{Exception, Model, Protocol};
use tristream_router as router;
use tristream_services::access::{Class, Need, Resource};
use tristream_tables::{Call, OPERATIONS, Permission, Response, permissions, request_tags};

use super::{Attempts, Caller, Context, Done, Handler, NO_OPERATION, Request, Service};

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
    let name = known.copied().unwrap_or(NO_OPERATION);
    let others = Attempts::with_effects(request.parts, name);
    let failure = |exception| Response::from(others.refusal(exception));
    let result = admit_and_call(request, name, failure).await.unwrap_or_else(failure);
    let status = StatusCode::from_u16(result.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let code = result.code();
    let checksum = crc32fast::hash(&result.body);
    let mut response = Protocol::Json10.response(status, result.body.into());
    response.headers_mut().insert("x-amz-crc32", checksum.into());
    Done::new(response, name, code)
}

/// `failure` makes the response to an admitted call that has failed.
async fn admit_and_call(
    request: Request<'_>,
    name: &'static str,
    failure: impl Fn(Exception) -> Response,
) -> Result<Response, Exception> {
    let admitted = request.admit(&SERVICE.model, name, class(name)).await?;
    let caller = request.caller.of_call(&admitted);
    let call = Call {
        account: caller.account.to_owned(),
        region: caller.region.to_owned(),
        operation: request.operation.unwrap_or_default().to_owned(),
        body: request.body.clone(),
        is_internal: false,
    };

    let mut arn = None;
    if name != NO_OPERATION && (admitted.is_checked() || admitted.is_audited()) {
        match permissions(&call) {
            Ok(permissions) => {
                arn = permissions.first().and_then(|(_, arn)| arn.clone());
                let (tags, tag_keys) = request_tags(&call);
                let need = |(action, arn): Permission| Need {
                    action: format!("dynamodb:{action}").into(),
                    resource: arn.map_or(Resource::Account, Resource::Other),
                    tags: tags.clone(),
                    tag_keys: tag_keys.clone(),
                };
                let needs: Vec<_> = permissions.into_iter().map(need).collect();
                request.context.permit(&admitted, &needs).await?;
            }
            Err(malformed) if admitted.is_enforced() => return Ok(malformed),
            Err(_) => {}
        }
    }

    let running = admitted.begin(|| json!({"tableArn": arn}));
    let response = run(request.context, call, caller).await.unwrap_or_else(failure);
    running.finish(Some(response.code()).filter(|code| *code != "ok"));
    Ok(response)
}

fn class(operation: &str) -> Class {
    match operation {
        "Query" | "Scan" | NO_OPERATION => Class::Data,
        _ if operation.contains("Item") => Class::Data,
        _ if operation.starts_with("Describe") || operation.starts_with("List") => Class::Read,
        _ => Class::Change,
    }
}

async fn run(context: &Context<'_>, call: Call, caller: Caller<'_>) -> Result<Response, Exception> {
    let tables = &context.cluster()?.tables;
    tables.call(call, caller.call_id, caller.first_attempt).await.map_err(|error| match error {
        router::Error::Unknown(why) => Exception::new("InternalServerError")
            .with_status(StatusCode::INTERNAL_SERVER_ERROR)
            .with_message(format!("The request may have taken effect ({why}). Try again.")),
        router::Error::Unavailable(why) => unavailable(why),
        other => unavailable(other.to_string()),
    })
}

fn unavailable(why: String) -> Exception {
    Exception::unavailable().with_message(format!("This attempt had no effect ({why}). Try again."))
}
