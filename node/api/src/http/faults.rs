//! `/admin/v1/faults`: GET lists the faults, POST imposes one, DELETE heals all, or one by
//! `/admin/v1/faults/ID`. The console of another node adds the ID of its `click` to the query.
//!
//! Invariants: the node refuses everything here unless it was started with `--enable-faults`. Only
//! a caller with the token or the permission changes faults, or until the cluster is enforced one
//! on the node's own machine; a web page never does here, whatever machine its browser runs on.
//! Must not know what a fault does.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, FORWARDED, HeaderMap, ORIGIN};
use http::{Method, StatusCode};
use hyper::body::Body;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tristream_base::faults::{Declined, Faults, Refused};
use tristream_base::trust::Stage;
use tristream_console::{Click, FaultChange, OwnFaults};
use tristream_faults::Fault;
use tristream_services::access::{Attempt, Call, Class, FAULTS};

use super::access::{Head, TOKENS};
use super::body::{self, Refusal};
use super::query::Query;
use super::reply::{Answer, answer as reply};

const PATH: &str = "/admin/v1/faults";
const JSON: &str = "application/json";
/// Bytes of one order: more than any needs.
const BODY_BYTES_MAX: usize = 4 << 10;
/// Bodies of orders in memory at a time, in bytes.
const BODIES_BYTES_MAX: usize = 64 << 10;
const BODY_WAIT: Duration = Duration::from_secs(5);
pub(super) const OFF: &str = "faults are disabled on this node: start it with --enable-faults, \
                              TRISTREAM_ENABLE_FAULTS=1, or enable_faults = true in its settings";
const TLS_REQUIRED: &str = "this cluster accepts the fault token from other machines only over \
                            TLS, so nothing was changed: use the TLS port, or `tristream fault`";

/// The node's faults, and who may change them.
pub(super) struct FaultControl {
    faults: Faults,
    /// The token's hash: comparing hashes tells nothing about how much of a guess was right.
    token: Option<[u8; 32]>,
    bodies: Arc<Semaphore>,
}

impl FaultControl {
    pub(super) fn new(faults: Faults, token: Option<String>) -> FaultControl {
        let token = token.map(|token| hash(&token));
        FaultControl { faults, token, bodies: Arc::new(Semaphore::new(BODIES_BYTES_MAX)) }
    }

    /// Exposes a request to the faults of streams, while there are any.
    pub(super) fn expose(&self, request: &mut http::request::Parts) {
        if self.faults.names_streams() {
            request.extensions.insert(self.faults.clone());
        }
    }

    /// Admits a change of faults, which has this body.
    pub(super) async fn admit(
        &self,
        head: Head<'_>,
        name: &'static str,
        body: &Bytes,
    ) -> Result<Call, Answer> {
        let attempt = head.attempt(name, Class::Change);
        let trust = &head.server.guard.parts.trust;
        let refusal = self.refusal(head.remote.ip, &head.parts.headers);
        if self.has_exposed_token(head) {
            head.server.guard.unverified(attempt).finish(|| parameters(body), Some("Forbidden"));
            return Err(error(StatusCode::FORBIDDEN, TLS_REQUIRED));
        }

        let is_claimed = head.parts.headers.contains_key(AUTHORIZATION);
        let needs_key = if is_claimed {
            refusal.is_some() && trust.now().held.is_some()
        } else {
            trust.stage() == Stage::Enforced
        };
        if needs_key {
            return head
                .admit(Attempt { is_strict: true, ..attempt }, (Some(body), TOKENS), FAULTS)
                .await;
        }
        let call = head.server.guard.unverified(attempt);
        let Some((status, why)) = refusal else { return Ok(call) };
        call.finish(|| parameters(body), Some("Unauthorized"));
        Err(error(status, &why))
    }

    /// Whether a request has the fault token.
    fn has_token(&self, headers: &HeaderMap) -> bool {
        headers.contains_key(AUTHORIZATION) && self.refusal(None, headers).is_none()
    }

    /// Whether a request has the fault token, and needed TLS for that.
    fn has_exposed_token(&self, head: Head<'_>) -> bool {
        let headers = &head.parts.headers;
        self.has_token(headers) && head.server.guard.refuses_plain_token(head.remote, headers)
    }

    /// Why this caller may not change faults without a key; `None` when it may.
    pub(super) fn refusal(
        &self,
        from: Option<IpAddr>,
        headers: &HeaderMap,
    ) -> Option<(StatusCode, String)> {
        if let Some(shown) = headers.get(AUTHORIZATION) {
            let shown = shown.to_str().ok().and_then(|text| text.strip_prefix("Bearer "));
            return match (shown, self.token) {
                (Some(shown), Some(token)) if hash(shown.trim()) == token => None,
                _ => Some((
                    StatusCode::UNAUTHORIZED,
                    "the token does not match this node's fault_token".to_owned(),
                )),
            };
        }
        let forwarded = headers.contains_key(FORWARDED) || headers.contains_key("x-forwarded-for");
        if from.is_some_and(|ip| ip.to_canonical().is_loopback()) && !forwarded {
            return None;
        }
        let how = match self.token {
            Some(_) => "send the header Authorization: Bearer FAULT_TOKEN",
            None => "set fault_token in this node's settings, or send the request from its machine",
        };
        let why = format!("only the node's own machine may change faults without a token: {how}");
        Some((StatusCode::UNAUTHORIZED, why))
    }
}

/// What the audit log shows of a request for a fault, from the fault API or from the console.
pub(super) fn parameters(body: &[u8]) -> Value {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let order = match body["do"].as_str() {
        None => body.clone(),
        Some("inject") => body["order"].clone(),
        Some("halt") => json!({"fault": body["how"], "for_ms": body["for_ms"]}),
        Some(action) => json!({"fault": action}),
    };

    let mut shown = match Fault::deserialize(&order) {
        Ok(fault) => json!(fault),
        Err(_) => json!({"fault": order["fault"].as_str()}),
    };
    shown["streamName"] = order["stream"].as_str().into();

    // The console also passes faults on to other nodes.
    if body["do"].is_string() {
        shown["node"] = body["az"].as_str().unwrap_or("all").into();
    }
    shown
}

pub(super) fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}

/// Whether a path belongs to faults.
pub(super) fn is_for(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Answers a request for such a path.
pub(super) async fn answer<B>(head: Head<'_>, body: B) -> Answer
where
    B: Body<Data = Bytes> + Unpin,
{
    let Some(control) = &head.server.faults else {
        return told(StatusCode::FORBIDDEN, &json!({ "error": OFF, "faults_enabled": false }));
    };

    let method = &head.parts.method;
    let headers = &head.parts.headers;
    let rest = head.parts.uri.path().strip_prefix(PATH).unwrap_or_default();

    if rest.is_empty() && (method == Method::GET || method == Method::HEAD) {
        if control.has_exposed_token(head) {
            return error(StatusCode::FORBIDDEN, TLS_REQUIRED);
        }

        let has_token = control.has_token(headers);
        let mut listing = json!({ "faults": control.faults.list_all() });
        if let Some(host) = control.faults.host() {
            listing["process"] = host.describe();
        }
        let page = told(StatusCode::OK, &listing);
        return if has_token { page } else { head.observe("ListFaults", |_| async { page }).await };
    }

    // Browsers add this header to every such request of a page.
    if headers.contains_key(ORIGIN) {
        return error(StatusCode::FORBIDDEN, "web pages may not change faults");
    }
    let body = match body::take(body, BODY_BYTES_MAX, &control.bodies, BODY_WAIT).await {
        Ok(body) => body,
        Err(refusal) => return no_body(refusal),
    };

    let name = if method == Method::DELETE { "HealFaults" } else { "InjectFault" };
    let call = match control.admit(head, name, &body).await {
        Ok(call) => call,
        Err(refused) => return refused,
    };

    let response = match (method, rest) {
        (&Method::POST, "") => impose(head, control, &body).await,
        (&Method::DELETE, "") => heal_all(head, control).await,
        (&Method::DELETE, rest) => heal_one(control, rest),
        (_, "") => error(StatusCode::METHOD_NOT_ALLOWED, "the methods are GET, POST and DELETE"),
        _ => error(StatusCode::METHOD_NOT_ALLOWED, "the only method for a single fault is DELETE"),
    };
    call.finish(|| parameters(&body), error_code(&response));
    response
}

/// The click that a console has passed on, and what remembers it.
fn click_of(head: Head<'_>) -> Option<(Click, &Arc<OwnFaults>)> {
    let click = Query::of(head.parts).optional("click").ok()??;
    Some((click, head.server.console.as_ref()?.own_faults()?))
}

async fn impose(head: Head<'_>, control: &FaultControl, body: &[u8]) -> Answer {
    let order: Value = match serde_json::from_slice(body) {
        Ok(order) => order,
        Err(why) => return error(StatusCode::BAD_REQUEST, &why.to_string()),
    };

    let is_slow_motion = matches!(Query::of(head.parts).optional("slow_motion"), Ok(Some(true)));
    let injected = match click_of(head) {
        Some((click, own)) if is_slow_motion => {
            own.change(&click, FaultChange::SlowMotion(order)).await
        }
        Some((click, own)) => own.change(&click, FaultChange::Inject(order)).await,
        None => control.faults.inject(&order).await,
    };
    injected.map_or_else(declined, |fault| told(StatusCode::CREATED, &fault))
}

async fn heal_all(head: Head<'_>, control: &FaultControl) -> Answer {
    let healed = match click_of(head) {
        Some((click, own)) => own.change(&click, FaultChange::Heal).await,
        None => Ok(json!({ "healed": control.faults.heal_any(None) })),
    };
    healed.map_or_else(declined, |healed| told(StatusCode::OK, &healed))
}

fn declined(why: Declined) -> Answer {
    let status = match why {
        Declined::NotNow(_) => StatusCode::CONFLICT,
        Declined::Refused(Refused::TooMany) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::BAD_REQUEST,
    };
    error(status, &why.to_string())
}

/// What the audit log calls the error of a page.
pub(super) fn error_code(response: &Answer) -> Option<&'static str> {
    let status = response.status();
    if status.is_success() { None } else { status.canonical_reason() }
}

pub(super) fn no_body(refusal: Refusal) -> Answer {
    let (status, why) = match refusal {
        Refusal::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "the body is too long"),
        Refusal::Busy => (StatusCode::SERVICE_UNAVAILABLE, "too many requests: try again later"),
        Refusal::TooSlow => (StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"),
        Refusal::Broken => (StatusCode::BAD_REQUEST, "the body is incomplete"),
    };
    error(status, why)
}

fn heal_one(control: &FaultControl, rest: &str) -> Answer {
    let Some(id) = rest.strip_prefix('/').and_then(|text| text.parse().ok()) else {
        return error(StatusCode::NOT_FOUND, "the ID of a fault must be a number");
    };
    match control.faults.heal_any(Some(id)) {
        gone if gone.is_empty() => error(StatusCode::NOT_FOUND, "there is no such fault"),
        gone => told(StatusCode::OK, &json!({ "healed": gone })),
    }
}

pub(super) fn error(status: StatusCode, why: &str) -> Answer {
    told(status, &json!({ "error": why }))
}

pub(super) fn told(status: StatusCode, what: &impl Serialize) -> Answer {
    match serde_json::to_vec(what) {
        Ok(body) => reply(status, Some(JSON), body),
        Err(why) => {
            tracing::error!(%why, "cannot write the response as JSON");
            reply(StatusCode::INTERNAL_SERVER_ERROR, None, Bytes::new())
        }
    }
}
