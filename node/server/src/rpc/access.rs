//! Admits the calls of the peer port, by a table of all its methods.
//!
//! Invariant: a method that the table does not know is open only to nodes. Must not look into a
//! call's messages: a method whose permission depends on them gets what it serves from a check of
//! its [`Grant`].

mod grant;
pub(super) mod groups;
pub(super) mod streams;

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either};
use http::header::USER_AGENT;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;
use tristream_aws::Exception;
use tristream_base::net::{Caller, Transport, zone_of_agent};
use tristream_base::trust::Stage;
use tristream_proto::sigv4::NATIVE_SERVICE;
use tristream_proto::wire::{self, refusal::Kind};
use tristream_services::access::Class::{Change, Data, Read};
use tristream_services::access::{
    ADMIN, Attempt, Call, Class, Guard, Need, OBSERVE, Proof, Remote,
};

use self::Rule::{Action, AnyKey, ByMessage};
pub(super) use self::grant::{Grant, Locked, Permit};
use super::status;

/// The largest request of a method that does not decide by its message. One of them has a policy.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Who may call a method, in addition to nodes.
#[derive(Clone, Copy)]
enum Rule {
    Nobody,
    AnyKey,
    /// Those who are allowed this action on the cluster.
    Action(&'static str),
    /// The method decides, and audits its outcome.
    ByMessage,
}

/// A gRPC method, who may call it, and how it is audited.
#[derive(Clone, Copy)]
struct Method {
    /// `Service/Method`.
    path: &'static str,
    rule: Rule,
    class: Class,
}

impl Method {
    /// Looks up the method that a request calls.
    fn of(request: &Request<Body>) -> Method {
        let called = request.uri().path().strip_prefix("/tristream.v1.").unwrap_or_default();
        let listed = METHODS.iter().find(|(path, ..)| *path == called);
        match listed {
            Some(&(path, rule, class)) => Method { path, rule, class },
            None => FOR_NODES,
        }
    }

    /// The path without the service.
    fn name(self) -> &'static str {
        self.path.split_once('/').map_or(self.path, |(_, name)| name)
    }

    /// Whether the guard checks every call, even one from a node or on an open cluster.
    fn is_strict(self) -> bool {
        self.path.starts_with("Security/")
    }
}

/// The methods that are not only for nodes. The search is linear, so the put comes first.
const METHODS: &[(&str, Rule, Class)] = &[
    ("Tristream/Put", ByMessage, Data),
    ("Tristream/Subscribe", ByMessage, Data),
    ("Tristream/GetReceipt", ByMessage, Data),
    ("Tristream/DescribeStream", ByMessage, Data),
    ("Tristream/ListStreams", ByMessage, Read),
    ("Tristream/CreateStream", ByMessage, Change),
    ("Tristream/DeleteStream", ByMessage, Change),
    ("Tristream/SplitShard", ByMessage, Change),
    ("Tristream/MergeShards", ByMessage, Change),
    ("Tristream/UpdateShardCount", ByMessage, Change),
    ("Tristream/UpdateStreamMode", ByMessage, Change),
    ("Tristream/ClusterStatus", ByMessage, Data),
    ("ConsumerGroups/Join", ByMessage, Data),
    ("ConsumerGroups/Step", ByMessage, Data),
    ("Cursors/ClaimCursor", ByMessage, Data),
    ("Cursors/StoreCursor", ByMessage, Data),
    ("Workers/Work", ByMessage, Data),
    ("GroupAdmin/ListGroupLags", Action(OBSERVE), Data),
    ("GroupAdmin/DescribeGroupLag", Action(OBSERVE), Data),
    ("GroupAdmin/SeekGroup", Action(ADMIN), Change),
    ("GroupAdmin/DeleteGroup", Action(ADMIN), Change),
    ("Operator/Drain", Action(ADMIN), Change),
    ("Operator/SetMoveRate", Action(ADMIN), Change),
    ("Operator/RemoveNode", Action(ADMIN), Change),
    ("Operator/ResumeJobs", Action(ADMIN), Change),
    ("Recovery/Recover", Action(ADMIN), Change),
    ("Archive/WriteRestorePoint", Action(ADMIN), Read),
    ("Backup/Begin", Action(ADMIN), Read),
    ("Backup/Tables", Action(ADMIN), Read),
    ("Backup/Cut", Action(ADMIN), Data),
    ("Backup/Read", Action(ADMIN), Data),
    ("Security/DescribeSecurity", Action(ADMIN), Read),
    ("Security/SetSecrets", Action(ADMIN), Change),
    ("Security/Enforce", Action(ADMIN), Change),
    ("Security/ChangeAccess", Action(ADMIN), Change),
    ("Security/ListAccess", Action(ADMIN), Read),
    ("Security/CheckAccess", Action(ADMIN), Read),
    ("Security/IssueToken", AnyKey, Change),
    ("Peer/Probe", AnyKey, Data),
];

/// Stands for every method that is only for nodes.
const FOR_NODES: Method = Method { path: "Peer/NodeCall", rule: Rule::Nobody, class: Data };

/// Whether a request comes from a node. Until the cluster is enforced, nodes may connect in the
/// clear, and then all such connections are closed.
pub(super) fn is_node(agent: Option<&str>, caller: &Caller, stage: Stage) -> bool {
    match caller.transport {
        Transport::Node => true,
        Transport::Tls => false,
        Transport::Clear => stage != Stage::Enforced && agent.and_then(zone_of_agent).is_some(),
    }
}

/// Passes on the calls that the guard admits.
#[derive(Clone)]
pub(super) struct Guarded<S> {
    pub(super) inner: S,
    pub(super) guard: Arc<Guard>,
}

impl<S> Service<Request<Body>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = Method::of(&request);
        let caller: Caller = request.extensions().get().cloned().unwrap_or_default();
        let posture = self.guard.parts.trust.now();
        let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());

        // Without a cluster secret and without auditing, the guard has nothing to do.
        let is_unguarded = posture.held.is_none() && !self.guard.parts.audit.wants(method.class);
        let bypasses_guard =
            !method.is_strict() && (is_unguarded || is_node(agent, &caller, posture.stage));
        if bypasses_guard {
            return Either::Left(self.inner.call(request));
        }

        // `poll_ready` was called on this instance, so it responds, and the clone gets the next
        // request.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let guard = self.guard.clone();
        Either::Right(Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            let remote =
                Remote { ip: caller.from, is_over_tls: caller.transport != Transport::Clear };
            let (call, body) = match admit(&guard, &parts, body, remote, method).await {
                Ok(admitted) => admitted,
                Err(exception) => return Ok(status_of(&exception).into_http()),
            };

            let grant = Grant::new(call);
            parts.extensions.insert(grant.clone());
            let response = inner.call(Request::from_parts(parts, body)).await?;

            let status = Status::from_header_map(response.headers());
            let failure = status.filter(|status| status.code() != Code::Ok);
            let audits_itself = matches!(method.rule, ByMessage);
            if failure.is_some() || !audits_itself {
                grant.finish(Value::Null, failure.as_ref().map(refusal_in).as_ref());
            }
            Ok(response)
        }))
    }
}

/// Authenticates a call, and applies its method's rule. Returns the body too, because the check may
/// have to read it.
async fn admit(
    guard: &Arc<Guard>,
    parts: &http::request::Parts,
    mut body: Body,
    remote: Remote,
    method: Method,
) -> Result<(Call, Body), Exception> {
    let attempt = Attempt {
        parts,
        remote,
        request_id: "",
        service: NATIVE_SERVICE,
        name: method.name(),
        class: method.class,
        is_strict: method.is_strict(),
    };
    let call = guard.admit(attempt, Proof::Native).await?;

    match method.rule {
        Rule::Nobody if call.is_enforced() || remote.is_over_tls => {
            return Err(call.refuse("Only nodes may call this method."));
        }
        Rule::Nobody | ByMessage => {}
        Action(_) | AnyKey => {
            // Read the message before checking the permission, so that a caller cannot hold it
            // back until after a revocation.
            let message = Limited::new(body, MESSAGE_BYTES_MAX).collect().await;
            let too_large =
                |_| Exception::too_large().with_message("the request is incomplete or too large");
            body = Body::new(Full::new(message.map_err(too_large)?.to_bytes()));

            let need = match method.rule {
                Action(action) => Some(Need::of_cluster(action)),
                _ => None,
            };
            call.permit(need.as_slice()).await?;
        }
    }
    Ok((call, body))
}

/// The refusal of a call that was admitted, but lacks a permission.
pub(super) fn denial(error: &Exception) -> wire::Refusal {
    let kind = if error.status.is_server_error() { Kind::Unavailable } else { Kind::Denied };
    status::refusal(kind, error.text().unwrap_or_default())
}

/// The refusal under which a failed call is audited.
pub(super) fn refusal_in(status: &Status) -> wire::Refusal {
    let kind = match status.code() {
        Code::Unavailable | Code::Aborted => Kind::Unavailable,
        Code::PermissionDenied | Code::Unauthenticated => Kind::Denied,
        _ => Kind::Invalid,
    };
    status::refusal(kind, "")
}

/// The status of a call that was not admitted.
pub(super) fn status_of(exception: &Exception) -> Status {
    let message = exception.text().unwrap_or(exception.name);
    match exception.name {
        _ if exception.status.is_server_error() => Status::unavailable(message),
        "RequestEntityTooLargeException" => Status::invalid_argument(message),
        "AccessDeniedException" => Status::permission_denied(message),
        _ => Status::unauthenticated(message),
    }
}
