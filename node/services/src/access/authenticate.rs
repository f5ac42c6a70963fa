//! Authenticates a request: resolves its signature or bearer token to a principal.
//!
//! Invariant: a key is looked up for every request, so no cache outlives its revocation.

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use tristream_aws::signature::{Signature, unknown_key};
use tristream_aws::{Exception, partition, request};
use tristream_base::offload;
use tristream_proto::sigv4::{self, SigningKey};
use tristream_security::directory::{Key, ROLE_PREFIX};
use tristream_security::policy::{Fact, Facts, Policy};
use tristream_security::session::Session;
use tristream_security::token::{Purpose, Token};
use tristream_security::{Secret, Secrets};
use tristream_state::metadata::View;

use super::{Guard, cache};

/// A larger body is hashed off the runtime's threads.
const HASH_HERE_BYTES_MAX: usize = 1 << 20;

/// How a request may prove who sent it.
#[derive(Clone, Copy)]
pub enum Proof<'a> {
    /// By a signature of this body.
    Signature(&'a Bytes),
    /// By a signature without the body, over TLS.
    Native,
    /// By a signature of this body, or by a bearer token for one of these purposes.
    Page(&'a Bytes, &'a [Purpose]),
}

/// A verified caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The ID of its key.
    pub access_key: String,
    /// Its account.
    pub account: String,
    /// Its ARN.
    pub arn: String,
    pub(super) holder: Holder,
    /// Whether its token is only for observing.
    pub(super) only_observes: bool,
    /// Whether it is a role that a worker has assumed.
    pub(super) runs_jobs: bool,
    /// Who has signed the call, if it is a role that the call names.
    pub(super) signer: Option<Box<Principal>>,
    /// Present if its key is temporary.
    pub(super) session: Option<Box<Session>>,
    /// The values of the policy condition keys for its call.
    pub(super) facts: Facts,
}

/// Whose key it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Root,
    Node,
    Worker,
    User(String),
}

impl Principal {
    /// Whether it has the root key.
    pub fn is_root(&self) -> bool {
        self.holder == Holder::Root
    }

    /// Whether its key can be revoked in the metadata, unlike those that derive from the secret.
    pub(super) fn is_revocable(&self) -> bool {
        let signer = self.signer.as_deref().unwrap_or(self);
        matches!(signer.holder, Holder::User(_))
    }

    /// Its identity policies, with their names.
    pub(super) fn policies<'a>(&self, view: &'a View) -> Vec<(&'a str, &'a Policy)> {
        let Holder::User(name) = &self.holder else { return Vec::new() };
        let directory = &view.security.directory;
        directory.users.get(name).map(|user| directory.policies_of(user)).unwrap_or_default()
    }
}

impl Guard {
    /// The ARN of a user, or without one that of the account's root.
    pub fn principal_arn(&self, account: &str, user: Option<&str>) -> String {
        self.arn_in(&self.view(), account, user)
    }

    fn arn_in(&self, view: &View, account: &str, user: Option<&str>) -> String {
        let partition = partition::of(self.home(view).1);
        match user {
            Some(role) if role.starts_with(ROLE_PREFIX) => {
                format!("arn:{partition}:iam::{account}:{role}")
            }
            Some(user) => format!("arn:{partition}:iam::{account}:user/{user}"),
            None => format!("arn:{partition}:iam::{account}:root"),
        }
    }

    /// Verifies a request. `is_final` says that a failure refuses the request, which justifies
    /// waiting for the metadata.
    pub(super) async fn authenticate(
        &self,
        parts: &Parts,
        service: &str,
        proof: Proof<'_>,
        is_final: bool,
    ) -> Result<Principal, Exception> {
        let principal = self.verify(parts, service, proof, is_final).await?;

        // A session acts for the key that has assumed its role.
        let key = principal.session.as_ref().map_or(&principal.access_key, |it| &it.source);
        if self.view().security.directory.is_paused(key) {
            return Err(Exception::unavailable().with_message(format!(
                "The access key {key} is paused since a restore, so this request had no effect. \
                 Try again after an administrator has run `tristream key resume`."
            )));
        }
        Ok(principal)
    }

    async fn verify(
        &self,
        parts: &Parts,
        service: &str,
        proof: Proof<'_>,
        is_final: bool,
    ) -> Result<Principal, Exception> {
        let posture = self.parts.trust.now();
        let secrets = posture.secrets().ok_or_else(unknown_key)?;
        let now = self.parts.clock.now();
        if let (Proof::Page(_, purposes), Some(text)) = (proof, bearer(parts)) {
            let token = Token::open(text, secrets, now).filter(|it| purposes.contains(&it.purpose));
            let why = "The bearer token is not valid here, or has expired.";
            let token = token.ok_or_else(|| unknown_key().with_message(why))?;
            let principal = self.look_up(&token.access_key_id, secrets, is_final).await?;
            return Ok(Principal { only_observes: token.purpose == Purpose::Observe, ..principal });
        }

        let signature = Signature::of(parts)?;
        signature.check(service, now).map_err(|refusal| match proof {
            Proof::Native => self.naming_clocks(refusal),
            _ => refusal,
        })?;
        let (mut principal, secret) = if request::has_session_token(parts) {
            let token = request::session_token(parts).and_then(|it| Session::open(it, secrets));
            let (session, secret) =
                token.filter(|it| it.0.id == signature.access_key()).ok_or_else(unknown_key)?;
            (self.resume(session, is_final).await?, Some(secret))
        } else {
            (self.look_up(signature.access_key(), secrets, is_final).await?, None)
        };
        // The scope selects a region only in AWS's protocols.
        if let Proof::Signature(_) = proof {
            match signature.scope().region {
                sigv4::OWN_REGION => {
                    principal.facts.set(Fact::Region, Some(self.home(&self.view()).1))
                }
                region => principal.facts.set(Fact::Region, Some(region)),
            }
        }
        let payload = match proof {
            Proof::Native => sigv4::NATIVE_PAYLOAD.to_owned(),
            Proof::Signature(body) | Proof::Page(body, _) => hash(body).await?,
        };
        let scoped = format!("{}/{}", principal.access_key, signature.scope());
        let cached = self.signing_keys.read().get(&scoped).cloned();
        if let Some(key) = cached {
            return signature.verify(&payload, &key).map(|()| principal);
        }
        let secret = secret.map_or_else(|| self.secret_of(&principal, secrets), Ok)?;
        let key = SigningKey::new(&secret, signature.scope());
        signature.verify(&payload, &key)?;
        cache(&mut self.signing_keys.write(), scoped, key);
        Ok(principal)
    }

    /// Adds the cause to the refusal of a signature's time. AWS's protocols keep AWS's exact
    /// message.
    fn naming_clocks(&self, refusal: Exception) -> Exception {
        let text = refusal.text().unwrap_or_default().to_owned();
        if !["Signature expired", "Signature not yet current"].iter().any(|it| text.starts_with(it))
        {
            return refusal;
        }
        let members = self.tables.get().map(|tables| tables.router.members());
        let me = members.as_ref().and_then(|members| members.get(members.me));
        let node = me.map_or("a node that is starting", |me| me.name.as_str());
        refusal.with_message(format!(
            "{text}: the clocks of this client and {node} differ by more than 5 minutes"
        ))
    }

    async fn look_up(
        &self,
        id: &str,
        secrets: &Secrets,
        is_final: bool,
    ) -> Result<Principal, Exception> {
        let is_current = |it: &Principal| !it.is_revocable() || self.is_current();
        let found = self.holder_of(id, secrets, &self.view());
        if !is_final || found.as_ref().is_some_and(is_current) {
            return found.ok_or_else(unknown_key);
        }
        let is_confirmed = self.confirm().await;
        match self.holder_of(id, secrets, &self.view()).filter(is_current) {
            Some(principal) => Ok(principal),
            None if is_confirmed => Err(unknown_key()),
            None => Err(unconfirmed()),
        }
    }

    /// Whether a principal still has the key with which it was verified. A principal from
    /// `stand_in` has no key that could be revoked.
    pub(super) fn still_holds(&self, principal: &Principal, view: &View) -> bool {
        if let Some(session) = &principal.session {
            return self.parts.clock.now() < session.expires
                && self.role_of(session, view).is_some();
        }
        // A role is used with the key of another principal, which outlasts the role.
        if let Holder::User(name) = &principal.holder
            && name.starts_with(ROLE_PREFIX)
            && view
                .security
                .directory
                .users
                .get(name)
                .is_none_or(|it| it.account != principal.account)
        {
            return false;
        }
        principal.access_key.is_empty() || self.has_key(&principal.access_key, view)
    }

    /// Whether a permanent key exists.
    pub(super) fn has_key(&self, id: &str, view: &View) -> bool {
        view.security.directory.keys.contains_key(id)
            || self.parts.trust.now().secrets().and_then(|it| derived(id, it)).is_some()
    }

    /// The principal that has this key now.
    fn holder_of(&self, id: &str, secrets: &Secrets, view: &View) -> Option<Principal> {
        let directory = &view.security.directory;
        let (holder, account, user) = match directory.keys.get(id) {
            Some(key) => {
                let account = directory.users.get(&key.user)?.account.as_str();
                (Holder::User(key.user.clone()), account, Some(key.user.as_str()))
            }
            None => (derived(id, secrets)?.0, self.home(view).0, None),
        };
        let access_key = id.to_owned();
        let arn = self.arn_in(view, account, user);
        Some(Principal {
            access_key,
            account: account.to_owned(),
            arn,
            holder,
            only_observes: false,
            runs_jobs: false,
            signer: None,
            session: None,
            facts: Facts::default(),
        })
    }

    fn secret_of(&self, principal: &Principal, secrets: &Secrets) -> Result<String, Exception> {
        let id = &principal.access_key;
        match derived(id, secrets) {
            Some((Holder::Root, secret)) => return Ok(secret.root_key().secret_access_key),
            Some((Holder::Worker, secret)) => return Ok(secret.worker_key().secret_access_key),
            Some((_, secret)) => return Ok(secret.node_key().secret_access_key),
            None => {}
        }
        let security = &self.view().security;
        let key = security.directory.keys.get(id).ok_or_else(unknown_key)?;
        let unwrapped = security.keyring(Some(secrets)).and_then(|keyring| {
            let secret = keyring.unwrap(&Key::context(id, &key.user), &key.secret);
            secret.map_err(|error| error.to_string())
        });
        let secret = unwrapped.map_err(|why| {
            Exception::unavailable().with_message(format!("The node cannot verify the key: {why}."))
        })?;
        String::from_utf8(secret).map_err(|_| Exception::internal())
    }
}

/// The error for a request that this node would refuse, although newer metadata may allow it.
pub(super) fn unconfirmed() -> Exception {
    let why = "The node reaches no majority, so it cannot verify this request, which had no effect. Try again.";
    Exception::unavailable().with_message(why)
}

/// The holder of a key that derives from one of the secrets, and that secret.
fn derived<'a>(id: &str, secrets: &'a Secrets) -> Option<(Holder, &'a Secret)> {
    let (kind, rest) = id.split_at_checked(4)?;
    let holder = match kind {
        "ROOT" => Holder::Root,
        "NODE" => Holder::Node,
        "WORK" => Holder::Worker,
        _ => return None,
    };
    Some((holder, secrets.get(&rest.to_ascii_lowercase())?))
}

fn bearer(parts: &Parts) -> Option<&str> {
    Some(parts.headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?.trim())
}

async fn hash(body: &Bytes) -> Result<String, Exception> {
    if body.len() <= HASH_HERE_BYTES_MAX {
        return Ok(sigv4::payload_hash(body));
    }
    let body = body.clone();
    let hashed = offload::run(move || sigv4::payload_hash(&body)).await;
    hashed.map_err(|_| Exception::unavailable())
}
