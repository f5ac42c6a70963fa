//! What a service declares, what it is given for a request, and what it returns.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::Response;
use http::request::Parts;
use tristream_aws::rest::Route;
use tristream_aws::{Exception, Members, Model};
use tristream_base::metrics::Metrics;
use tristream_router::AWAITS_VERSION;
use tristream_services::access::{Attempt, Call, Class, Guard, Proof, Remote};

use super::Caller;
use super::kinesis::Api;

/// The label in the metrics of a request that reached no operation.
pub(crate) const NO_OPERATION: &str = "unknown";

/// An AWS service.
pub struct Service {
    /// Its names and protocols.
    pub model: Model,
    /// How it serves a request.
    pub handler: Handler,
}

/// How a service serves a request.
pub enum Handler {
    /// The dispatcher decodes the input, runs one of these operations, and encodes the result.
    Table(&'static [Operation]),
    /// The service reads the body itself.
    Custom {
        /// Serves a request.
        serve: for<'a> fn(Request<'a>) -> BoxFuture<'a, Done>,
        /// The operations that continue while the budget for responses is exhausted.
        small_responses: &'static [&'static str],
    },
}

/// The output of an operation, which is `None` if it has no output shape, or its error.
pub type Outcome = Result<Option<Members>, Exception>;

type Run = for<'a> fn(&'a Context<'a>, Caller<'a>, Members) -> BoxFuture<'a, Outcome>;

/// What an operation requires of its caller on a secured cluster, and how it is audited.
#[derive(Clone, Copy, Debug)]
pub enum Permission {
    /// Any valid key.
    AnyKey(Class),
    /// This action on the caller's account.
    OnAccount(&'static str, Class),
    /// This action on the ARN that the input names.
    OnResource(&'static str, Class, fn(Caller<'_>, &Members) -> String),
}

/// A row in the table of a service.
pub struct Operation {
    /// Its name in the service's model.
    pub name: &'static str,
    pub(super) route: Option<Route>,
    pub(super) permission: Permission,
    pub(super) needs_cluster: bool,
    pub(super) run: Run,
}

impl Operation {
    /// An operation that is refused until the node serves its cluster.
    pub const fn new(name: &'static str, permission: Permission, run: Run) -> Operation {
        Operation { name, route: None, permission, needs_cluster: true, run }
    }

    /// Serves it at a REST route.
    #[must_use]
    pub const fn at(self, route: Route) -> Operation {
        Operation { route: Some(route), ..self }
    }

    /// Also serves it before the node has joined its cluster, when the caller's account and region
    /// may be empty.
    #[must_use]
    pub(crate) const fn without_cluster(self) -> Operation {
        Operation { needs_cluster: false, ..self }
    }
}

/// The parts of the node that services use.
pub struct Context<'a> {
    /// The streams and the cluster's settings, or `None` until the node has joined its cluster.
    pub api: Option<Arc<Api>>,
    /// The node's metrics.
    pub metrics: &'a Metrics,
    /// Admits calls.
    pub guard: &'a Arc<Guard>,
    /// The other end of the connection.
    pub remote: Remote,
    /// The way to deliveries and mappings, once the node has joined its cluster.
    pub lag: Option<
        &'a tokio::sync::watch::Receiver<
            Option<Arc<tristream_services::consumer_groups::lag::Lag>>,
        >,
    >,
}

impl Context<'_> {
    /// The streams and the cluster's settings, once the node serves clients.
    pub fn cluster(&self) -> Result<&Arc<Api>, Exception> {
        let reason = match &self.api {
            Some(api) if !api.streams.is_starting() => return Ok(api),
            Some(_) => AWAITS_VERSION,
            None => "it has not yet joined its cluster",
        };
        Err(Exception::unavailable().with_message(format!("The node is not ready: {reason}.")))
    }
}

/// A request for a service that reads the body itself.
pub struct Request<'a> {
    /// The node.
    pub context: &'a Context<'a>,
    /// Who the request claims to be from.
    pub caller: Caller<'a>,
    /// The operation, if the head of the request names one of this service. It need not exist.
    pub operation: Option<&'a str>,
    /// The head of the request.
    pub parts: &'a Parts,
    /// The body as it was received.
    pub body: Bytes,
    /// The ID in the response.
    pub id: &'a str,
}

impl Request<'_> {
    /// Verifies the caller. An operation must not run without the result, and `Caller::of_call`
    /// then says who calls.
    pub async fn admit(
        &self,
        model: &Model,
        name: &'static str,
        class: Class,
    ) -> Result<Call, Exception> {
        let parts = self.parts;
        let remote = self.context.remote;
        let service = model.signing_name;
        let attempt =
            Attempt { parts, remote, request_id: self.id, service, name, class, is_strict: false };
        let call = self.context.guard.admit(attempt, Proof::Signature(&self.body)).await?;
        let account = self.caller.of_call(&call).account;
        match self.caller.named_account.filter(|named| call.is_enforced() && *named != account) {
            Some(named) => {
                Err(call.refuse(&format!("This key does not belong to account {named}.")))
            }
            None => Ok(call),
        }
    }
}

/// A response, and its labels in the metrics.
pub struct Done {
    /// The response.
    pub response: Response<Bytes>,
    /// The messages of an event stream, which are sent instead of the response's body.
    pub events: Option<BoxStream<'static, Bytes>>,
    /// The operation, or `NO_OPERATION`.
    pub operation: &'static str,
    /// `ok`, or the name of the exception.
    pub code: &'static str,
}

impl Done {
    /// A response that is complete.
    pub fn new(response: Response<Bytes>, operation: &'static str, code: &'static str) -> Done {
        Done { response, events: None, operation, code }
    }
}
