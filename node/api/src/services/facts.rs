//! Finds the values of condition keys in the input of an operation.
//!
//! Invariant: a value is read as the operation reads it, or else stays unknown, which never widens
//! access.

use tristream_aws::{Exception, Members};
use tristream_jobs::Kind;
use tristream_security::policy::Fact;
use tristream_services::access::{Call, Need, Resource};

use super::{Caller, Context, jobs};

/// Sets the keys that are members of the input. Policies see each only for its own actions.
pub(super) fn set(call: &mut Call, input: &Members) {
    for (fact, member) in [
        (Fact::Namespace, "Namespace"),
        (Fact::ExternalId, "ExternalId"),
        (Fact::SessionName, "RoleSessionName"),
    ] {
        call.set_fact(fact, input.peek(member));
    }
}

/// Checks a need once for each value of `lambda:FunctionArn`: the function that a mapping has, and
/// the one that it gets. A function counts with and without its qualifier, because workers have
/// only one version of it.
pub(super) async fn permit(
    context: &Context<'_>,
    (call, caller): (&Call, Caller<'_>),
    need: Need,
    input: &Members,
) -> Result<(), Exception> {
    let mut functions = Vec::new();
    if let Resource::Other(arn) = &need.resource
        && need.action.ends_with("EventSourceMapping")
        && call.is_checked()
    {
        if arn != "*" {
            functions.extend(stored_function(context, arn).await?);
        }
        functions.extend(input.peek("FunctionName").map(str::to_owned));
    }
    let needs = [need];
    if functions.is_empty() {
        return context.permit(call, &needs).await;
    }
    let mut call = call.clone();
    for function in &functions {
        let qualified = function.split_once("function:").map_or(&**function, |it| it.1);
        for name in [qualified].into_iter().chain(qualified.split_once(':').map(|it| it.0)) {
            let arn = jobs::arn(caller, "lambda", &format!("function:{name}"));
            call.set_fact(Fact::Function, Some(&arn));
            context.permit(&call, &needs).await?;
        }
    }
    Ok(())
}

async fn stored_function(context: &Context<'_>, arn: &str) -> Result<Option<String>, Exception> {
    let unread = |why: &dyn std::fmt::Display| {
        Exception::unavailable().with_message(format!(
            "The mapping cannot be read ({why}), so this attempt had no effect. Try again."
        ))
    };
    let lag = context
        .lag
        .and_then(|it| it.borrow().clone())
        .ok_or_else(|| unread(&"the node is starting"))?;
    Ok(match lag.jobs().get(arn).await.map_err(|error| unread(&error))?.map(|job| job.kind) {
        Some(Kind::Mapping { configuration }) => {
            configuration["FunctionName"].as_str().map(str::to_owned)
        }
        _ => None,
    })
}
