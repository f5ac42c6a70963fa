//! AWS Lambda, as far as it maps streams to functions (docs/guides/lambda.md). Operators define the
//! functions in `worker.toml`, so no call uploads code.

mod mappings;

use http::StatusCode;
use tristream_aws::rest::Route;
use tristream_aws::{Exception, Members, Model, Protocol};
use tristream_services::access::Class::{self, Change, Read};

use super::jobs::{self, Failure, run};
use super::{Caller, Handler, Operation, Permission, Service};

/// Lambda.
pub static SERVICE: Service = Service {
    model: Model::new("Lambda", "lambda", &[Protocol::RestJson]).with_limits(256 << 10, 4_096),
    handler: Handler::Table(OPERATIONS),
};

const ALL: &str = "/2015-03-31/event-source-mappings";
const ONE: &str = "/2015-03-31/event-source-mappings/{UUID}";
const TAGS: &str = "/2017-03-31/tags/{Resource}";

/// A new mapping has no ARN yet, but the permission depends on the tags in the input.
const CREATE: Permission =
    Permission::OnResource("lambda:CreateEventSourceMapping", Change, |_, _| "*".to_owned());

#[rustfmt::skip]
const OPERATIONS: &[Operation] = &[
    Operation::new("CreateEventSourceMapping", CREATE, run!(mappings::create, exception)).at(Route::new("POST", ALL, StatusCode::ACCEPTED)),
    Operation::new("ListEventSourceMappings", Permission::OnAccount("lambda:ListEventSourceMappings", Read), run!(mappings::list, exception)).at(Route::new("GET", ALL, StatusCode::OK)),
    Operation::new("GetEventSourceMapping", on("lambda:GetEventSourceMapping", Read), run!(mappings::get, exception)).at(Route::new("GET", ONE, StatusCode::OK)),
    Operation::new("UpdateEventSourceMapping", on("lambda:UpdateEventSourceMapping", Change), run!(mappings::update, exception)).at(Route::new("PUT", ONE, StatusCode::ACCEPTED)),
    Operation::new("DeleteEventSourceMapping", on("lambda:DeleteEventSourceMapping", Change), run!(mappings::delete, exception)).at(Route::new("DELETE", ONE, StatusCode::ACCEPTED)),
    Operation::new("ListTags", on("lambda:ListTags", Read), run!(mappings::list_tags, exception)).at(Route::new("GET", TAGS, StatusCode::OK)),
    Operation::new("TagResource", on("lambda:TagResource", Change), run!(mappings::tag, exception)).at(Route::new("POST", TAGS, StatusCode::NO_CONTENT)),
    Operation::new("UntagResource", on("lambda:UntagResource", Change), run!(mappings::untag, exception)).at(Route::new("DELETE", TAGS, StatusCode::NO_CONTENT)),
];

const fn on(action: &'static str, class: Class) -> Permission {
    Permission::OnResource(action, class, |caller, input: &Members| {
        arn(caller, input.peek("UUID"), input.peek("Resource"))
    })
}

/// The ARN of the caller's mapping that a call names, by its UUID or by an ARN.
fn arn(caller: Caller<'_>, uuid: Option<&str>, resource: Option<&str>) -> String {
    let uuid = uuid.or_else(|| resource?.rsplit(':').next()).unwrap_or_default();
    jobs::arn(caller, "lambda", &format!("event-source-mapping:{uuid}"))
}

fn exception(failure: Failure) -> Exception {
    let named = |name, status, why| {
        Exception::new(name).with_status(status).with_message_in("Message", why)
    };
    match failure {
        Failure::Invalid(why) => Exception::invalid_parameter().with_message(why),
        Failure::NotFound(why) => named("ResourceNotFoundException", StatusCode::NOT_FOUND, why),
        Failure::Exists(why) => named("ResourceConflictException", StatusCode::CONFLICT, why),
        Failure::Other(exception) => exception,
    }
}
