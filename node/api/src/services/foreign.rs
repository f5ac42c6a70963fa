//! Refuses the requests that are signed for a service that Tristream does not include, in that
//! service's error format.
//!
//! `AWS_ENDPOINT_URL` sends the calls for all services here. Invariant: SDKs do not retry the
//! error.

use bytes::Bytes;
use http::request::Parts;
use http::{Response, StatusCode};
use tristream_aws::{Exception, Members, Model, Protocol, request};

const MODEL: Model = Model::new(
    "",
    "",
    &[Protocol::Json10, Protocol::Json11, Protocol::Cbor11, Protocol::RpcV2Cbor, Protocol::Query],
);

/// The error for a signing name.
pub(super) fn exception(service: &str) -> Exception {
    Exception::unknown_operation().with_message(format!("Tristream does not include the service {service:.64}, so the request had no effect. Give that \
         service its own endpoint, for example with AWS_ENDPOINT_URL_<SERVICE>."))
}

/// The response, unless the request may still be for this node: a form, whose fields decide, or one
/// for the node's pages.
pub(super) fn refusal(service: &str, parts: &Parts, request_id: &str) -> Option<Response<Bytes>> {
    let exception = exception(service);
    let path = parts.uri.path();
    let error =
        |code: &str| Members::new().with("Code", code).with_some("Message", exception.text());
    let xml = |status, root, content: Members| {
        let document = Protocol::Query.encode(&Members::new().with(root, content));
        Some(Protocol::Query.response(status, document))
    };

    let protocol = match (service, MODEL.protocol_of(&parts.headers)) {
        // A response to HEAD has no body, so the status must say it.
        ("s3" | "s3express", _) => {
            return xml(StatusCode::NOT_IMPLEMENTED, "Error", error("NotImplemented"));
        }
        ("ec2", _) => {
            let errors = Members::new().with("Error", error(exception.query_code));
            return xml(
                exception.status,
                "Response",
                Members::new().with("Errors", errors).with("RequestID", request_id),
            );
        }
        _ if ["/metrics", "/healthz", "/readyz", "/admin/", "/console"]
            .iter()
            .any(|it| path.starts_with(it)) =>
        {
            return None;
        }
        ("route53" | "cloudfront", _) => Protocol::Query,
        (_, Some(Protocol::Query)) => return None,
        (_, Some(protocol)) => protocol,
        _ if request::rpc_target(path).is_some() => Protocol::RpcV2Cbor,
        _ => Protocol::RestJson,
    };
    Some(MODEL.error(protocol, &exception, request_id))
}
