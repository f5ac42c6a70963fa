//! Chooses the service that a request is for, and runs the operation.
//!
//! The first of these decides: the header `X-Amz-Target`, the path (RPC v2, then REST routes), the
//! scope of the signature, and for a form its fields `Version` and `Action`. Kinesis responds to
//! everything else, with AWS's errors. Invariant: an error has the format of the service and
//! protocol that the head of the request indicates, even if the body is never read. Must not know
//! what an operation means.

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use tristream_aws::request::{self, Credential};
use tristream_aws::rest::Route;
use tristream_aws::{Exception, Members, Model, Protocol, echo, query};
use tristream_proto::sigv4::NATIVE_SERVICE;
use tristream_services::access::{Call, Need, Resource};

use super::{
    Attempts, Caller, Context, Done, Handler, NO_OPERATION, Operation, Permission, Request,
    Service, facts, foreign, jobs, kinesis,
};

/// Stands for the service of a form until its body is read, and afterwards if no service claims it.
static ANY_FORM: Service =
    Service { model: Model::new("", "", &[Protocol::Query]), handler: Handler::Table(&[]) };

/// The service and protocol of a request, as far as its head shows them.
#[derive(Clone, Copy)]
pub struct Destination<'a> {
    services: &'static [&'static Service],
    parts: &'a Parts,
    request_id: &'a str,
    service: &'static Service,
    protocol: Protocol,
    operation: Option<&'a str>,
}

impl<'a> Destination<'a> {
    /// Chooses among `services`.
    pub fn of(
        services: &'static [&'static Service],
        parts: &'a Parts,
        request_id: &'a str,
    ) -> Destination<'a> {
        let Choice { service, protocol, operation } = choose(services, parts);
        Destination { services, parts, request_id, service, protocol, operation }
    }

    /// Whether the protocol has requests with this method.
    pub(crate) fn allows_method(&self) -> bool {
        self.parts.method == Method::POST || self.protocol == Protocol::RestJson
    }

    /// Whether the operation continues while the budget for responses is exhausted, or `None` if
    /// the head names none.
    pub(crate) fn has_small_response(&self) -> Option<bool> {
        self.operation.map(|operation| match self.service.handler {
            Handler::Custom { small_responses, .. } => small_responses.contains(&operation),
            Handler::Table(_) => false,
        })
    }

    /// Whether the operation waits for the records of a queue.
    pub(crate) fn is_long_poll(&self) -> bool {
        self.operation.is_some_and(kinesis::is_receive)
    }

    /// The refusal of a request for a service that is not included.
    pub(crate) fn foreign(&self) -> Option<Response<Bytes>> {
        foreign::refusal(self.foreign_scope()?, self.parts, self.request_id)
    }

    /// The signing name of the request's service, if that service is not included.
    fn foreign_scope(&self) -> Option<&'a str> {
        if self.operation.is_some() {
            return None;
        }

        // This service has the signing name of DynamoDB.
        let target = request::target(&self.parts.headers);
        if target.is_some_and(|(prefix, _)| prefix.starts_with("DynamoDBStreams")) {
            return Some("dynamodbstreams");
        }

        let scope = Credential::of(self.parts)?.service?;
        let is_ours = scope == NATIVE_SERVICE
            || self.services.iter().any(|service| service.model.signing_name == scope);
        if is_ours { None } else { Some(scope) }
    }

    /// An error in the format of the service.
    pub fn error(&self, exception: &Exception) -> Response<Bytes> {
        self.service.model.error(self.protocol, exception, self.request_id)
    }

    /// The error for a request that is refused before its operation runs.
    pub(crate) fn refusal(&self, exception: Exception) -> Exception {
        match self.operation {
            Some(operation) => Attempts::with_effects(self.parts, operation).refusal(exception),
            None => exception,
        }
    }

    /// Serves the request.
    pub async fn serve(self, context: &Context<'_>, body: Bytes) -> Done {
        let Destination { parts, operation, .. } = self;
        let caller = Caller::of(parts, context.api.as_deref());
        let request = Request { context, caller, operation, parts, body, id: self.request_id };

        match self.service.handler {
            Handler::Custom { serve, .. } => serve(request).await,
            Handler::Table(_) => Box::pin(self.serve_from_table(request)).await,
        }
    }

    /// Serves a request to a service that lists its operations in a table.
    async fn serve_from_table(mut self, request: Request<'_>) -> Done {
        let sent = request.body.clone();
        let bytes_max = self.service.model.body_bytes_max;
        let body = request::decompressed(&self.parts.headers, &sent, bytes_max);

        // A form names its operation in its body, and its service too if the head did not.
        let form = if self.protocol == Protocol::Query { body.as_deref().ok() } else { None };
        let action = form.and_then(|form| query::field(form, "Action"));
        if let Some(form) = form
            && std::ptr::eq(self.service, &ANY_FORM)
        {
            let Some(action) = &action else { return kinesis::serve(request).await };
            self.service = by_form(self.services, form, action);
        }

        let name = action.as_deref().or(self.operation);
        let operation = self.service.operations().iter().find(|it| Some(it.name) == name);
        let response = match (&body, operation) {
            (Ok(body), Some(operation)) => self.admit_and_run(operation, &request, body).await,
            (Ok(_), None) if let Some(scope) = self.foreign_scope() => {
                Err(foreign::exception(scope))
            }
            (Ok(_), None) => Err(self.service.unknown_operation(name)),
            (Err(exception), _) => Err(exception.clone()),
        };

        let label = operation.map_or(NO_OPERATION, |operation| operation.name);
        match response {
            Ok(response) => Done::new(response, label, "ok"),
            Err(exception) => Done::new(self.error(&exception), label, exception.name),
        }
    }

    /// Authenticates the caller, checks the permission, runs the operation, and audits it.
    async fn admit_and_run(
        &self,
        operation: &Operation,
        request: &Request<'_>,
        body: &[u8],
    ) -> Result<Response<Bytes>, Exception> {
        let (Permission::AnyKey(class)
        | Permission::OnAccount(_, class)
        | Permission::OnResource(_, class, _)) = operation.permission;

        let refused = |refusal| self.with_refusal_status(refusal);
        let mut call =
            request.admit(&self.service.model, operation.name, class).await.map_err(refused)?;

        // A malformed input is reported only below, so that the call is audited with that error.
        let input = self.input(operation, body);
        if let Ok(input) = &input {
            facts::set(&mut call, input);
        }

        let mut resource = None;
        match (operation.permission, &input) {
            (Permission::OnAccount(action, _), _) => {
                call.permit(&[Need::new(action, Resource::Account)]).await.map_err(refused)?;
            }
            (Permission::OnResource(action, _, arn), Ok(input)) => {
                let caller = request.caller.of_call(&call);
                let need = jobs::need(action, resource.insert(arn(caller, input)).clone(), input);
                facts::permit(request.context, (&call, caller), need, input)
                    .await
                    .map_err(refused)?;
            }
            _ => {}
        }

        let resource = resource.filter(|arn| arn != "*");
        let session =
            input.as_ref().ok().and_then(|it| it.peek("RoleSessionName")).map(str::to_owned);
        let named =
            |arn: &String| serde_json::json!({"resourceArn": arn, "roleSessionName": session});
        let audited_parameters = || resource.as_ref().map(named).into();

        let running = call.begin(audited_parameters);
        let response = async { self.run(operation, request, &call, input?).await }.await;
        running.finish(response.as_ref().err().map(|it| it.name));
        response
    }

    /// Services of the Query protocol refuse with 403, in whichever protocol they are called.
    fn with_refusal_status(&self, refusal: Exception) -> Exception {
        let is_forbidden =
            self.service.model.speaks(Protocol::Query) && refusal.status.is_client_error();
        if is_forbidden { refusal.with_status(StatusCode::FORBIDDEN) } else { refusal }
    }

    /// The operation's route, if the request came by it.
    fn route(&self, operation: &Operation) -> Option<Route> {
        if self.protocol == Protocol::RestJson { operation.route } else { None }
    }

    fn input(&self, operation: &Operation, body: &[u8]) -> Result<Members, Exception> {
        let mut input = self.protocol.decode(body, self.service.model.values_max)?;
        if let Some(route) = self.route(operation) {
            route.bind(self.parts, &mut input);
        }
        Ok(input)
    }

    async fn run(
        &self,
        operation: &Operation,
        request: &Request<'_>,
        call: &Call,
        input: Members,
    ) -> Result<Response<Bytes>, Exception> {
        let model = &self.service.model;
        let route = self.route(operation);
        if operation.needs_cluster {
            request.context.cluster()?;
        }
        let output = (operation.run)(request.context, request.caller.of_call(call), input).await?;

        let mut response =
            model.success(self.protocol, operation.name, output.as_ref(), self.request_id);
        if let Some(route) = route {
            *response.status_mut() = route.status();
        }
        Ok(response)
    }
}

/// What the head of a request shows.
struct Choice<'a> {
    service: &'static Service,
    protocol: Protocol,
    operation: Option<&'a str>,
}

fn choose<'a>(services: &[&'static Service], parts: &'a Parts) -> Choice<'a> {
    if let Some((prefix, operation)) = request::target(&parts.headers) {
        let named = by_target(services, parts, prefix, operation);
        return named.unwrap_or_else(|| by_scope(services, parts, false));
    }
    if let Some(choice) = by_path(services, parts) {
        return choice;
    }

    let is_form = request::content_type(&parts.headers) == Protocol::Query.content_type();
    by_scope(services, parts, is_form)
}

/// Chooses by the two parts of the header `X-Amz-Target`.
fn by_target<'a>(
    services: &[&'static Service],
    parts: &Parts,
    prefix: &str,
    operation: &'a str,
) -> Option<Choice<'a>> {
    let service = *services.iter().find(|it| it.model.target_prefix == Some(prefix))?;

    // The protocol that the headers name comes first, and then those of the service.
    let sent = service.model.protocol_of(&parts.headers);
    let mut protocols = sent.iter().chain(service.model.protocols);
    let protocol = *protocols.find(|protocol| protocol.has_target())?;
    Some(Choice { service, protocol, operation: Some(operation) })
}

/// Chooses by a path of RPC v2, or else by a REST route.
fn by_path<'a>(services: &[&'static Service], parts: &'a Parts) -> Option<Choice<'a>> {
    if let Some((prefix, operation)) = request::rpc_target(parts.uri.path()) {
        let protocol = Protocol::RpcV2Cbor;
        let service = *services.iter().find(|service| {
            service.model.target_prefix == Some(prefix) && service.model.speaks(protocol)
        })?;
        return Some(Choice { service, protocol, operation: Some(operation) });
    }

    services.iter().find_map(|&service| {
        let mut operations = service.operations().iter();
        let operation = operations.find(|it| it.route.is_some_and(|route| route.matches(parts)))?;
        Some(Choice { service, protocol: Protocol::RestJson, operation: Some(operation.name) })
    })
}

/// Chooses by the service for which the request is signed. This names no operation.
fn by_scope(services: &[&'static Service], parts: &Parts, is_form: bool) -> Choice<'static> {
    let scope = Credential::of(parts).and_then(|credential| credential.service);
    let mut candidates =
        services.iter().copied().filter(|it| !is_form || it.model.speaks(Protocol::Query));
    let signed = candidates.find(|service| Some(service.model.signing_name) == scope);

    let fallback = if is_form { &ANY_FORM } else { &kinesis::SERVICE };
    let service = signed.unwrap_or(fallback);
    let protocol = service.model.protocol_of(&parts.headers).unwrap_or(service.model.protocols[0]);
    Choice { service, protocol, operation: None }
}

/// Chooses by the `Version` of a form, or else by its `Action`.
fn by_form(services: &[&'static Service], form: &[u8], action: &str) -> &'static Service {
    let candidates = || services.iter().copied().filter(|it| it.model.speaks(Protocol::Query));

    let version = query::field(form, "Version");
    if let Some(service) = candidates().find(|it| it.model.version == version.as_deref()) {
        return service;
    }

    let has_action = |service: &&Service| service.operations().iter().any(|it| it.name == action);
    candidates().find(has_action).unwrap_or(&ANY_FORM)
}

impl Service {
    fn operations(&self) -> &'static [Operation] {
        match self.handler {
            Handler::Table(operations) => operations,
            Handler::Custom { .. } => &[],
        }
    }

    fn unknown_operation(&self, name: Option<&str>) -> Exception {
        let service = self.model.name;
        Exception::unknown_operation().with_message(match (name.map(echo), self.operations()) {
            (None, _) => {
                format!("The request names no {service} operation that Tristream supports.")
            }
            (Some(name), []) => {
                format!("Tristream does not support the service that has the operation {name}.")
            }
            (Some(name), _) => {
                format!("Tristream does not support the {service} operation {name}.")
            }
        })
    }
}
