//! One call, from its admission through its permissions to its line in the audit log.
//!
//! Invariant: a call has one outcome in the log, which names the resources that its permissions
//! were checked on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, pending};
use http::header::USER_AGENT;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use tristream_aws::Exception;
use tristream_aws::request::Credential;
use tristream_aws::signature::unknown_key;
use tristream_base::trust::Stage;
use tristream_boxed::boxed;
use tristream_proto::domain::{StreamName, Timestamp};
use tristream_proto::sigv4;
use tristream_router::Error;
use tristream_security::directory::ROLE_PREFIX;
use tristream_security::policy::Fact;
use tristream_security::token::{Purpose, Token};

use super::authenticate::{Holder, Principal, Proof, unconfirmed};
use super::need::{Denial, READ, Terms};
use super::{Class, Guard, Need, Remote, delivery, stored_tags};
use crate::audit::{Event, Identity, RESOURCES, Refusal};
use crate::tables::Tables;

/// A longer access key ID is not audited, because it may be a secret in the wrong place.
const AUDITED_KEY_BYTES_MAX: usize = 32;
/// The most resources in one line of the audit log.
const AUDITED_RESOURCES_MAX: usize = 8;
/// The most resources of one call whose tags are read. No valid call names more.
const TAGGED_MAX: usize = 100;
/// The code prefixes of job errors whose messages never come from a record, a function or a
/// destination.
const OWN_ERRORS: [&str; 3] = ["Role.", "Stream.", "Worker."];

const TLS_REQUIRED: &str = "This cluster serves calls from other machines only over TLS, so this one \
    had no effect. Use an https endpoint, or start the nodes with TRISTREAM_ALLOW_PLAIN_HTTP=1.";

/// A request whose sender is not known yet.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// Its method, URI and headers.
    pub parts: &'a Parts,
    /// The other end of its connection.
    pub remote: Remote,
    /// The ID in its response.
    pub request_id: &'a str,
    /// The signing name of its service.
    pub service: &'static str,
    /// Its operation.
    pub name: &'static str,
    /// The operation's audit class.
    pub class: Class,
    /// Whether it is checked as on an enforced cluster as soon as the node has a secret.
    pub is_strict: bool,
}

/// An admitted call.
#[derive(Clone)]
pub struct Call {
    guard: Arc<Guard>,
    /// The stage that applies to it.
    stage: Stage,
    principal: Option<Principal>,
    pub(super) remote: Remote,
    service: &'static str,
    name: &'static str,
    class: Class,
    /// Left out where nothing can be audited, which keeps puts on an open cluster cheap.
    trail: Option<Arc<Trail>>,
    terms: Terms,
}

/// A call that is being carried out. It is audited when this is dropped.
pub struct Running<'a, F: Fn() -> Value> {
    call: &'a Call,
    parameters: F,
    error_code: Option<&'static str>,
    is_postponed: bool,
}

impl<F: Fn() -> Value> Running<'_, F> {
    /// The call has succeeded, or has failed with `error_code`.
    pub fn finish(mut self, error_code: Option<&'static str>) {
        self.error_code = error_code;
    }

    /// Leaves the audit to whoever gets the result, for a call whose work outlives its response.
    #[must_use]
    pub fn postpone(mut self) -> Call {
        self.is_postponed = true;
        self.call.clone()
    }
}

impl<F: Fn() -> Value> Drop for Running<'_, F> {
    fn drop(&mut self) {
        if !self.is_postponed {
            self.call.finish(&self.parameters, self.error_code);
        }
    }
}

/// What only the audit log needs.
#[derive(Default)]
struct Trail {
    access_key: Option<String>,
    region: Option<String>,
    user_agent: Option<HeaderValue>,
    host: Vec<u8>,
    request_id: String,
    /// Whether the outcome has been recorded.
    is_settled: AtomicBool,
    resources: Mutex<Vec<String>>,
    notes: Mutex<Vec<(&'static str, Value)>>,
}

impl Guard {
    /// Admits a request, or refuses it with AWS's error.
    pub async fn admit(
        self: &Arc<Guard>,
        attempt: Attempt<'_>,
        proof: Proof<'_>,
    ) -> Result<Call, Exception> {
        let mut call = self.unverified(attempt);
        if call.stage == Stage::Open {
            return Ok(call);
        }

        let is_aws_call = matches!(proof, Proof::Signature(_));
        if is_aws_call && !self.parts.plain_http.admits(call.remote) && self.requires_tls() {
            return Err(call.refuse(TLS_REQUIRED));
        }

        let is_final = call.stage == Stage::Enforced;
        let verified = match proof {
            Proof::Native if !attempt.remote.is_over_tls => Err(Exception::new("TlsRequired")
                .with_message(
                    "The cluster is secured, so its peer port requires TLS. A client needs ca.pem and an access \
                     key, and a node needs the cluster secret.",
                )),
            _ => Box::pin(self.authenticate(attempt.parts, attempt.service, proof, is_final)).await,
        };
        let verified = match verified {
            Ok(signer) if matches!(proof, Proof::Native) => {
                Box::pin(self.assume(attempt.parts, (signer, call.remote))).await
            }
            verified => verified,
        };

        match verified {
            Ok(principal) => call.principal = Some(principal),
            Err(exception) if exception.status.is_server_error() && is_final => {
                return Err(exception);
            }
            // During a trial, the other nodes would serve this request.
            Err(exception) if self.parts.trust.now().is_provisional => {
                let why = exception.text().unwrap_or(exception.name);
                return Err(Exception::unavailable().with_message(format!(
                    "The node is still joining its cluster. Try again. It would refuse now: {why}"
                )));
            }
            Err(exception) => {
                call.audit_refusal(&exception, format!("{}:{}", call.service, call.name), None);
                if is_final {
                    return Err(exception);
                }
            }
        }
        Ok(call)
    }

    /// A call whose caller was authorized in some other way. On an enforced cluster it has no
    /// permissions.
    pub fn unverified(self: &Arc<Guard>, attempt: Attempt<'_>) -> Call {
        let Attempt { parts, remote, request_id, service, name, class, is_strict } = attempt;
        let stage = if is_strict && self.parts.trust.now().held.is_some() {
            Stage::Enforced
        } else {
            self.parts.trust.stage()
        };

        let trail = (stage != Stage::Open || self.parts.audit.wants(class)).then(|| {
            let credential = Credential::of(parts);
            // Check the service, because a secret that is sent as the key ID may contain a slash,
            // which shifts the fields of the scope.
            let key = credential.filter(|it| it.service == Some(service)).map(|it| it.access_key);
            Arc::new(Trail {
                access_key: key.filter(|it| it.len() <= AUDITED_KEY_BYTES_MAX).map(str::to_owned),
                region: credential.and_then(|it| it.region).map(str::to_owned),
                user_agent: parts.headers.get(USER_AGENT).cloned(),
                host: sigv4::host(parts).unwrap_or_default().to_vec(),
                request_id: request_id.to_owned(),
                ..Trail::default()
            })
        });

        let remote = remote.client(&parts.headers, &self.parts.trusted_proxies);
        Call {
            guard: self.clone(),
            stage,
            principal: None,
            remote,
            service,
            name,
            class,
            trail,
            terms: Terms::default(),
        }
    }
}

impl Call {
    /// The caller, if it was verified.
    pub fn principal(&self) -> Option<&Principal> {
        self.principal.as_ref()
    }

    /// Sets a condition key for the permissions that are checked from now on.
    pub fn set_fact(&mut self, fact: Fact, value: Option<&str>) {
        if let Some(principal) = &mut self.principal {
            principal.facts.set(fact, value);
        }
    }

    /// The guard that admitted it.
    pub fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Whether [`Call::permit`] can refuse it. This can become true while the call waits for its
    /// message.
    pub fn is_enforced(&self) -> bool {
        self.stage == Stage::Enforced || self.guard.parts.trust.stage() == Stage::Enforced
    }

    /// Whether [`Call::permit`] checks the required permissions at all.
    pub fn is_checked(&self) -> bool {
        self.is_enforced() || self.principal.is_some()
    }

    /// Whether [`Call::finish`] records it.
    pub fn is_audited(&self) -> bool {
        self.guard.parts.audit.wants(self.class)
    }

    /// Refuses the call unless the policies allow all of its needs. During the trial it only audits
    /// that.
    pub async fn permit(&self, needs: &[Need]) -> Result<(), Exception> {
        self.note_resources(needs);
        match (&self.principal, self.is_enforced()) {
            (Some(principal), true) if !self.guard.still_holds(principal, &self.guard.view()) => {
                Err(self.refuse(unknown_key().text().unwrap_or_default()))
            }
            (Some(principal), true)
                if !self.guard.keeps_role(&self.guard.view(), (principal, self.remote)) =>
            {
                Err(self.refuse("The caller may no longer assume this role."))
            }
            (Some(principal), true) => self.demand(principal, needs).await,
            (Some(principal), false) => {
                if let Some((need, denial)) = self.first_denial(principal, needs) {
                    self.deny(need, denial);
                }
                Ok(())
            }
            (None, true) => Err(self.refuse("This call requires a key.")),
            (None, false) => Ok(()),
        }?;
        for need in needs {
            if delivery::named_in(need).is_some() {
                self.permit_by_delivery(need).await?;
            }
        }
        Ok(())
    }

    /// Whether [`Call::permit`] would pass with this node's present view. It audits nothing.
    pub fn allows(&self, need: &Need) -> bool {
        let is_met = |principal| self.first_denial(principal, std::slice::from_ref(need)).is_none();
        !self.is_enforced() || self.principal.as_ref().is_some_and(is_met)
    }

    /// Adds a parameter to the call's line in the audit log.
    pub fn note(&self, name: &'static str, value: Value) {
        if let Some(trail) = &self.trail {
            trail.notes.lock().push((name, value));
        }
    }

    fn note_resources(&self, needs: &[Need]) {
        let Some(trail) = &self.trail else { return };
        if !self.is_audited() {
            return;
        }

        let view = self.guard.view();
        let mut noted = trail.resources.lock();
        for arn in needs.iter().map(|need| self.guard.arn_of(&view, &need.resource)) {
            if arn != "*" && noted.len() < AUDITED_RESOURCES_MAX && !noted.contains(&arn) {
                noted.push(arn);
            }
        }
    }

    /// Refuses a call on the stream of a delivery that a policy denies the caller.
    #[boxed]
    async fn permit_by_delivery(&self, need: &Need) -> Result<(), Exception> {
        let Some(principal) = &self.principal else { return Ok(()) };
        let refusal = match self.guard.ask_delivery((principal, self.remote), need).await {
            Ok(None) => return Ok(()),
            Ok(Some(denial)) => self.deny(need, denial),
            Err(error) => unread_tags(&error),
        };
        if self.is_enforced() { Err(refusal) } else { Ok(()) }
    }

    /// Like [`Call::permit`], for resources that may have [`stored_tags`]. `tables` is absent while
    /// the node starts.
    #[boxed]
    pub async fn permit_tagged(
        &self,
        tables: Option<&Tables>,
        needs: &[Need],
    ) -> Result<(), Exception> {
        self.note_resources(needs);
        self.permit(&[]).await?;
        let undecided: Vec<_> =
            needs.iter().filter(|need| !self.allows_with_any_tags(need)).collect();
        for need in undecided.iter().copied().take(TAGGED_MAX) {
            let tags = match tables {
                Some(tables) => stored_tags(tables, &need.resource).await,
                None => Err(Error::Unavailable("the node is starting".to_owned())),
            };
            match tags {
                Ok(tags) => {
                    let call =
                        Call { terms: Terms { tags, needs_no_allow: false }, ..self.clone() };
                    call.permit(std::slice::from_ref(need)).await?;
                }
                Err(error) if self.is_enforced() => return Err(unread_tags(&error)),
                Err(_) => {}
            }
        }
        if undecided.len() > TAGGED_MAX && self.is_enforced() {
            return Err(self.refuse(&format!("A call can name at most {TAGGED_MAX} resources.")));
        }
        Ok(())
    }

    /// Refuses a change to a group or a job of `stream` if a policy explicitly denies the caller
    /// its records.
    pub async fn permit_reader_of(&self, stream: &StreamName) -> Result<(), Exception> {
        self.permit_unless_denied(Need::of_stream(READ, stream)).await
    }

    /// Refuses the call only if a policy explicitly denies `need`.
    #[boxed]
    pub async fn permit_unless_denied(&self, need: Need) -> Result<(), Exception> {
        let terms = Terms { needs_no_allow: true, ..Terms::default() };
        Call { terms, ..self.clone() }.permit(&[need]).await
    }

    /// Replaces the message of a job's error, which may quote a record, unless the caller may read
    /// the job's `stream`.
    pub fn redact(&self, stream: &str, code: &str, message: &mut String) {
        let reader = self.principal.as_ref().zip(stream.parse().ok());
        let may_read = reader.is_some_and(|(principal, stream)| {
            let need = Need::of_stream(READ, &stream);
            !self.guard.may_delivery_deny((principal, self.remote), &need)
                && self.first_denial(principal, &[need]).is_none()
        });
        if self.is_enforced() && !may_read && !OWN_ERRORS.iter().any(|it| code.starts_with(it)) {
            *message = format!("the message may quote a record, so it requires {READ} on {stream}");
        }
    }

    /// Whether the caller is a worker that acts with a role, or need not prove that.
    pub fn may_run_jobs(&self) -> bool {
        !self.is_enforced() || self.principal.as_ref().is_some_and(|it| it.runs_jobs)
    }

    /// Where policies are not enforced: whether the owner of a resource admits this call from
    /// another `account`.
    #[boxed]
    pub async fn is_invited(&self, account: &str, needs: &[Need]) -> Result<(), Exception> {
        let stand_in = || self.guard.stand_in(account, None);
        let principal = self.principal.clone().unwrap_or_else(stand_in);
        let invited =
            Call { stage: Stage::Enforced, ..self.clone() }.demand(&principal, needs).await;
        // The call may go on in the caller's own account.
        self.trail.iter().for_each(|trail| trail.is_settled.store(false, Ordering::Relaxed));
        invited
    }

    /// Refuses the call for a reason that no policy can change.
    pub fn refuse(&self, why: &str) -> Exception {
        let exception = denied(why);
        self.audit_refusal(&exception, format!("{}:{}", self.service, self.name), None);
        exception
    }

    /// Whether the caller's key may have been revoked without this node's knowledge.
    pub(crate) fn is_unverifiable(&self) -> bool {
        self.principal.as_ref().is_some_and(Principal::is_revocable) && !self.guard.is_current()
    }

    /// Resolves when a long-running call has lost its key or one of its permissions, or when the
    /// node can no longer tell.
    pub fn revocation(&self, needs: Vec<Need>) -> BoxFuture<'static, ()> {
        let call = self.clone();
        let trust = &self.guard.parts.trust;
        let Some(principal) = self.principal.clone() else {
            return trust.when(|posture| posture.stage == Stage::Enforced);
        };
        let Some(metadata) = self.guard.metadata.get() else { return Box::pin(pending()) };

        let mut postures = trust.watch();
        let mut views = metadata.views.clone();
        Box::pin(async move {
            loop {
                if call.first_denial(&principal, &needs).is_some() {
                    // The right to read for a channel has to be renewed. If that fails, the call
                    // ends.
                    let _ = call.guard.find_channels(&principal, &needs).await;
                }
                let posture = postures.borrow_and_update().clone();
                let view = views.borrow_and_update().clone();
                let is_lost = !call.guard.still_holds(&principal, &view)
                    || !call.guard.keeps_role(&view, (&principal, call.remote))
                    || call.first_denial(&principal, &needs).is_some()
                    || call.is_unverifiable();
                if is_lost && posture.stage == Stage::Enforced {
                    return;
                }

                let now = call.guard.parts.clock.now();
                let left =
                    principal.session.as_ref().and_then(|it| it.expires.0.checked_sub(now.0));
                let pause = Duration::from_millis(left.unwrap_or(u64::MAX).clamp(1, 60_000));
                let pause = call.guard.current_for().map_or(pause, |current| current.min(pause));
                // Conditions on the time change without any event.
                tokio::select! {
                    Ok(()) = postures.changed() => {}
                    Ok(()) = views.changed() => {}
                    () = tokio::time::sleep(pause) => {}
                }

                // The tags of a delivery are read again when the client repeats its call.
                let caller = (&principal, call.remote);
                if call.is_enforced()
                    && needs.iter().any(|it| call.guard.may_delivery_deny(caller, it))
                {
                    return;
                }
            }
        })
    }

    /// A bearer token for the caller's key, and its expiry. A temporary key gets none, because the
    /// token would outlast it.
    pub fn issue_token(&self, purpose: Purpose, life: Duration) -> Option<(String, Timestamp)> {
        let access_key_id =
            self.principal.as_ref().filter(|it| it.session.is_none())?.access_key.clone();
        let expires = self.guard.parts.clock.now().after(life);
        Some((
            Token { purpose, access_key_id, expires }.seal(&self.guard.common_secret()?),
            expires,
        ))
    }

    /// Like [`Call::finish`] later on, for a call that may be canceled after it has taken effect.
    pub fn begin<F: Fn() -> Value>(&self, parameters: F) -> Running<'_, F> {
        Running { call: self, parameters, error_code: Some("Interrupted"), is_postponed: false }
    }

    /// Audits a call that was carried out, or has failed with `error_code`. Only the first outcome
    /// counts.
    pub fn finish(&self, parameters: impl FnOnce() -> Value, error_code: Option<&'static str>) {
        let Some(trail) = &self.trail else { return };
        if !self.is_audited() {
            return;
        }

        if trail.is_settled.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut parameters = parameters();
        let resources = std::mem::take(&mut *trail.resources.lock());
        let resources = (!resources.is_empty()).then(|| (RESOURCES, resources.into()));
        if parameters.is_null() || parameters.is_object() {
            for (name, value) in trail.notes.lock().drain(..).chain(resources) {
                parameters[name] = value;
            }
        }
        self.guard.parts.audit.record(Event { parameters, error_code, ..self.event() });
    }

    /// Whether the need is met by policies that do not test the tags of its resource, which then
    /// need not be read.
    fn allows_with_any_tags(&self, need: &Need) -> bool {
        let Some(principal) = &self.principal else { return true };
        let view = self.guard.view();
        let policies = principal.policies(&view);
        !policies.iter().any(|(_, policy)| policy.tests_resource_tags(&need.action))
            && self.guard.decide(&view, (principal, self.remote), need).is_ok()
    }

    async fn demand(&self, principal: &Principal, needs: &[Need]) -> Result<(), Exception> {
        if self.first_denial(principal, needs).is_none() {
            return Ok(());
        }
        // Another node may have just confirmed the policy, the tag or the stream that allows it.
        let is_confirmed = self.guard.confirm().await || self.principal.is_none();
        let is_confirmed = is_confirmed && self.guard.find_channels(principal, needs).await.is_ok();
        match self.first_denial(principal, needs) {
            None => Ok(()),
            Some((need, denial)) if is_confirmed => Err(self.deny(need, denial)),
            Some(_) => Err(unconfirmed()),
        }
    }

    fn first_denial<'a>(
        &self,
        principal: &Principal,
        needs: &'a [Need],
    ) -> Option<(&'a Need, Denial)> {
        let view = self.guard.view();
        let decide =
            |need| self.guard.decide_on(&view, (principal, self.remote), need, &self.terms);
        needs.iter().find_map(|need| Some((need, decide(need).err()?)))
    }

    fn deny(&self, need: &Need, denial: Denial) -> Exception {
        let exception = denied(&denial.message);
        self.audit_refusal(&exception, need.action.to_string(), Some(denial.resource));
        exception
    }

    fn audit_refusal(&self, exception: &Exception, action: String, resource: Option<String>) {
        // Only these messages are known to quote no part of a header, which may hold a token.
        let message = match exception.name {
            "IncompleteSignatureException" => "The signature is incomplete or malformed.",
            _ => exception.text().unwrap_or_default(),
        };
        let message = message.to_owned();
        let is_trial = !self.is_enforced();
        if let Some(trail) = &self.trail {
            trail.is_settled.fetch_or(!is_trial, Ordering::Relaxed);
        }
        let refusal = Some(Refusal { message, action, resource, is_trial });
        self.guard.parts.audit.record(Event {
            error_code: Some(exception.name),
            refusal,
            ..self.event()
        });
    }

    fn event(&self) -> Event {
        let trail = self.trail.clone().unwrap_or_default();
        let Trail { access_key, region, user_agent, host, request_id, .. } = &*trail;
        let identity = match &self.principal {
            None => Identity { kind: "Unknown", arn: None, access_key: access_key.clone() },
            Some(principal) => Identity {
                kind: match principal.holder {
                    Holder::Root => "Root",
                    Holder::Node | Holder::Worker => "AWSService",
                    Holder::User(ref name) if name.starts_with(ROLE_PREFIX) => "AssumedRole",
                    Holder::User(_) => "IAMUser",
                },
                arn: Some(principal.session_arn().unwrap_or_else(|| principal.arn.clone())),
                access_key: Some(principal.access_key.clone()),
            },
        };

        let text =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(512)]).into_owned();
        Event {
            time: self.guard.parts.clock.now(),
            identity,
            service: self.service,
            name: self.name,
            class: self.class,
            region: text(
                region.as_deref().unwrap_or(self.guard.home(&self.guard.view()).1).as_bytes(),
            ),
            source_ip: self.remote.ip,
            is_over_tls: self.remote.is_over_tls,
            user_agent: user_agent.as_ref().map(|agent| text(agent.as_bytes())).unwrap_or_default(),
            host: text(host),
            request_id: request_id.clone(),
            parameters: Value::Null,
            error_code: None,
            refusal: None,
        }
    }
}

pub(super) fn denied(why: &str) -> Exception {
    Exception::access_denied().with_status(StatusCode::BAD_REQUEST).with_message(why)
}

fn unread_tags(error: &Error) -> Exception {
    Exception::unavailable().with_message(format!(
        "The tags of the resource cannot be read ({error}), so this attempt had no effect. Try again."
    ))
}
