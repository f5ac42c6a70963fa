//! The source of the access key for each signed request. It follows AWS's shared files, and renews
//! a role's session.
//!
//! Invariants: it never asks an instance metadata service, and no error quotes a secret. A failed
//! renewal keeps the previous key for as long as that is valid.

mod profile;
mod sts;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use http::request::Builder;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{Credentials, ROLE_HEADER};

pub use self::profile::{Environment, parse};
pub use self::sts::{Role, Sts};

/// The files are read, and a failing STS is asked, at most once in this time.
const PAUSE: Duration = Duration::from_secs(1);
/// A session is renewed after half of its remaining life, and at the latest after this time.
const RENEWAL: Duration = Duration::from_secs(1_800);
/// How long a request waits for STS while the old session is still valid.
const EARLY_WAIT: Duration = Duration::from_secs(2);

/// An access key whose ID and token are valid in a header.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The ID and the secret.
    pub credentials: Credentials,
    /// The session token of a temporary key.
    pub token: Option<String>,
    /// The role that each request names to the cluster. See [`Sts::of_cluster`].
    role: Option<String>,
}

impl Key {
    /// Checks a key.
    pub fn new(id: String, secret: String, token: Option<String>) -> anyhow::Result<Key> {
        for (what, text) in [("access key", Some(&id)), ("session token", token.as_ref())] {
            let is_plain = text.is_none_or(|it| it.bytes().all(|byte| byte.is_ascii_graphic()));
            ensure!(is_plain, "the {what} has a space or a special character");
        }
        let credentials = Credentials { access_key_id: id, secret_access_key: secret };
        Ok(Key { credentials, token, role: None })
    }

    /// Whether it names a role, which only native calls can do.
    pub fn names_role(&self) -> bool {
        self.role.is_some()
    }

    /// The headers that a request needs before it is signed.
    pub fn headers(&self) -> anyhow::Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, text) in [("x-amz-security-token", &self.token), (ROLE_HEADER, &self.role)] {
            if let Some(text) = text {
                let mut value = HeaderValue::from_str(text)?;
                value.set_sensitive(true);
                headers.insert(name, value);
            }
        }
        Ok(headers)
    }

    /// Signs a request whose URI is absolute, for the region and the service in `scope`.
    pub fn sign(
        &self,
        scope: (&str, &str),
        head: Builder,
        body: &[u8],
        now: Timestamp,
    ) -> anyhow::Result<http::request::Parts> {
        let host = head.uri_ref().and_then(http::Uri::authority).map(ToString::to_string);
        let mut parts = crate::addressed(head, &host.unwrap_or_default())?;
        parts.headers.extend(self.headers()?);
        let payload = tristream_proto::sigv4::payload_hash(body);
        tristream_proto::sigv4::sign(&mut parts, &payload, &self.credentials, scope, now)?;
        Ok(parts)
    }
}

/// Why a role could not be assumed. The request that needed the key was not sent.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct NoKey {
    message: String,
    /// Whether a retry can succeed without a change of the settings.
    pub is_passing: bool,
}

/// How a key is obtained: each of the roles is assumed in turn, the first one with `proof`.
#[derive(Clone, PartialEq)]
struct Recipe {
    proof: Proof,
    roles: Vec<Role>,
}

#[derive(Clone, PartialEq)]
enum Proof {
    Key(Key),
    /// A role, and the file with the token by which it is assumed.
    WebIdentity(Role, String),
}

impl From<Proof> for Recipe {
    fn from(proof: Proof) -> Recipe {
        Recipe { proof, roles: Vec::new() }
    }
}

/// Provides the current key. Its clones share one session.
#[derive(Clone)]
pub struct Source {
    environment: Option<Arc<Environment>>,
    sts: Arc<Sts>,
    /// It is assumed after the roles of the recipe.
    role: Option<Arc<Role>>,
    state: Arc<Mutex<State>>,
    /// Held while STS is asked.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    recipe: Recipe,
    read_at: Instant,
    session: Option<Session>,
    failure: Option<(NoKey, Instant)>,
}

struct Session {
    key: Key,
    issued: Instant,
    renewal: Instant,
    end: Instant,
}

impl Session {
    fn postpone_renewal(&mut self) {
        let now = Instant::now();
        self.renewal = now + ((self.end - now) / 2).clamp(PAUSE, RENEWAL);
    }
}

impl Source {
    /// A key that never changes.
    pub fn fixed(key: Key) -> Source {
        Source::new(Proof::Key(key).into(), None, Sts::default())
    }

    /// The sessions of a role that is assumed with the token in `file`, which is read for each of
    /// them.
    pub fn web_identity(role: Role, file: String, sts: Sts) -> Source {
        Source::new(Proof::WebIdentity(role, file).into(), None, sts)
    }

    /// The key in the variables, or that of the profile. It fails if there is none now, and does
    /// not connect yet.
    pub fn of(environment: Environment, sts: Sts) -> anyhow::Result<Source> {
        Ok(Source::new(environment.recipe()?, Some(environment), sts))
    }

    /// Uses `key` until the environment has one.
    pub fn awaiting(environment: Environment, sts: Sts, key: Key) -> Source {
        Source::new(Proof::Key(key).into(), Some(environment), sts)
    }

    /// The sessions of a role that is assumed with this source's key.
    pub fn assuming(self, role: Role, sts: Sts) -> Source {
        Source { role: Some(role.into()), ..self.with_sts(sts) }
    }

    /// The same profile, with sessions of its own from another STS.
    pub fn with_sts(&self, sts: Sts) -> Source {
        let source = Source::new(self.state.lock().recipe.clone(), None, sts);
        Source { environment: self.environment.clone(), ..source }
    }

    fn new(recipe: Recipe, environment: Option<Environment>, sts: Sts) -> Source {
        let state = State { recipe, read_at: Instant::now(), session: None, failure: None };
        let environment = environment.map(Arc::new);
        let state = Arc::new(Mutex::new(state));
        Source { environment, sts: sts.into(), role: None, state, turn: Arc::default() }
    }

    /// The key before any role is assumed. A web identity has none.
    pub fn own_key(&self) -> Option<Key> {
        match &self.state.lock().recipe.proof {
            Proof::Key(key) => Some(key.clone()),
            Proof::WebIdentity(..) => None,
        }
    }

    /// The key for one request.
    #[boxed]
    pub async fn key(&self) -> Result<Key, NoKey> {
        self.follow_files().await;
        if let Some(key) = self.cached() {
            return Ok(key);
        }
        if self.state.lock().valid_key().is_some() {
            let renewed = tokio::time::timeout(EARLY_WAIT, self.renew()).await.ok();
            if let Some(result) = renewed.or_else(|| self.state.lock().valid_key().map(Ok)) {
                return result;
            }
        }
        self.renew().await
    }

    async fn renew(&self) -> Result<Key, NoKey> {
        let _turn = self.turn.lock().await;
        let recipe = {
            let state = self.state.lock();
            let is_new = state.session.as_ref().is_some_and(|it| it.issued.elapsed() < PAUSE);
            if let Some(key) = state.valid_key()
                && is_new
            {
                return Ok(key);
            }
            if let Some((error, _)) = state.failure.as_ref().filter(|it| it.1.elapsed() < PAUSE) {
                return state.valid_key().ok_or_else(|| error.clone());
            }
            state.recipe.clone()
        };
        let result = self.sts.follow(&recipe, self.role.as_deref()).await;
        let mut state = self.state.lock();
        let now = Instant::now();
        match result {
            Ok((key, life)) => {
                if state.recipe == recipe {
                    let session =
                        Session { key: key.clone(), issued: now, renewal: now, end: now + life };
                    state.session.insert(session).postpone_renewal();
                }
                Ok(key)
            }
            Err(error) => {
                state.failure = Some((error.clone(), now));
                state.valid_key().ok_or(error)
            }
        }
    }

    /// Reports that a server has called the key expired or unknown. Returns whether a session was
    /// dropped, so that the next request has a new one. A session that was just issued is kept,
    /// because its successor would be refused too.
    pub fn refused(&self) -> bool {
        self.state.lock().session.take_if(|it| it.issued.elapsed() > 2 * PAUSE).is_some()
    }

    /// `None` if the caller must ask STS. Meanwhile, other callers use the old session.
    fn cached(&self) -> Option<Key> {
        let mut state = self.state.lock();
        if let (Proof::Key(key), [], None) =
            (&state.recipe.proof, &state.recipe.roles[..], &self.role)
        {
            return Some(key.clone());
        }
        let session = state.session.as_mut()?;
        if session.renewal <= Instant::now() {
            session.postpone_renewal();
            return None;
        }
        state.valid_key()
    }

    async fn follow_files(&self) {
        let Some(environment) = self.environment.clone() else { return };
        if self.state.lock().read_at.elapsed() < PAUSE {
            return;
        }
        let begun = Instant::now();
        let found = tokio::task::spawn_blocking(move || environment.recipe()).await;
        let mut state = self.state.lock();
        if begun < state.read_at {
            return;
        }
        state.read_at = begun;
        // A file that is being replaced can be missing or empty.
        if let Some(recipe) = found.ok().and_then(Result::ok).filter(|it| *it != state.recipe) {
            *state = State { recipe, read_at: begun, session: None, failure: None };
        }
    }
}

impl State {
    fn valid_key(&self) -> Option<Key> {
        self.session.as_ref().filter(|it| Instant::now() < it.end).map(|it| it.key.clone())
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}
