//! Authentication and authorization (docs/operating/security.md). Every listener of the node goes
//! through here.
//!
//! Invariants: on an enforced cluster a [`Call`] exists only for a verified caller, and every
//! refusal is audited. During the trial the same checks run, but only audit. A key or a policy that
//! this node has not heard of causes a refusal only after it has asked for the newest metadata.
//! Must not know what a call does.
//!
//! ```text
//!  Guard::admit --> authenticate  signature or token -> Principal
//!  Call::permit --> need          action and resource -> the policies' decision
//!  Call::finish --> `crate::audit`
//! ```

mod authenticate;
mod call;
mod channel;
mod currency;
mod delivery;
mod need;
mod queue;
mod role;
mod session;
mod source;
mod stored_tags;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use http::HeaderMap;
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tristream_base::clock::{Clock, SystemClock};
use tristream_base::trust::Trust;
use tristream_proto::domain::{Incarnation, StreamName};
use tristream_proto::sigv4::SigningKey;
use tristream_security::Secret;
use tristream_security::policy::Policy;
use tristream_state::metadata::{View, cluster_version};

use crate::audit::Audit;
use crate::tables::Tables;

pub use crate::audit::Class;
pub use authenticate::{Principal, Proof};
pub use call::{Attempt, Call, Running};
pub use need::{ADMIN, FAULTS, Need, OBSERVE, Part, Resource, WORK};
pub use queue::QueueArn;
pub use session::assumed_role_arn;
pub use source::{PlainHttp, Remote, parse_networks};
pub use stored_tags::stored_tags;

/// The most entries in each cache. A full cache is emptied.
const CACHED_MAX: usize = 1_024;

/// The node's access to the metadata.
pub struct Metadata {
    /// Its view.
    pub views: watch::Receiver<Arc<View>>,
    /// Brings the view up to date, and tells whether a quorum confirmed that. Concurrent calls
    /// share the work.
    pub confirm: Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
}

/// What a [`Guard`] works with.
pub struct Parts {
    /// The stage and the secrets.
    pub trust: Trust,
    /// The audit log.
    pub audit: Audit,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// The account that this node is set to. [`Guard::home`] gives the one in force.
    pub account: String,
    /// The region that this node is set to.
    pub region: String,
    /// The proxies whose forwarding headers count.
    pub trusted_proxies: Vec<IpNet>,
    /// Who may make AWS calls without TLS, if the cluster requires it.
    pub plain_http: PlainHttp,
}

/// Admits the calls of one node.
pub struct Guard {
    /// What it works with.
    pub parts: Parts,
    /// Empty until the node has joined its cluster.
    metadata: OnceLock<Metadata>,
    tables: OnceLock<Tables>,
    /// When the last view that a quorum has confirmed was requested.
    confirmed_at: RwLock<Option<Instant>>,
    /// Cached signing keys, by access key ID and scope. A key is cached only after a valid
    /// signature.
    signing_keys: RwLock<HashMap<String, SigningKey>>,
    /// Resource policies by their text.
    policies: Mutex<HashMap<String, Arc<Policy>>>,
    /// By stream: the ARN of the role of its channel, and until when that is trusted.
    channel_readers: Mutex<HashMap<Incarnation, (String, Instant)>>,
}

impl Guard {
    /// A guard that knows only the keys that derive from the secret, until it gets the metadata.
    pub fn new(parts: Parts) -> Arc<Guard> {
        Arc::new(Guard {
            parts,
            metadata: OnceLock::new(),
            tables: OnceLock::new(),
            confirmed_at: RwLock::default(),
            signing_keys: RwLock::default(),
            policies: Mutex::default(),
            channel_readers: Mutex::default(),
        })
    }

    /// The guard of a node that has no secret and no audit log.
    pub fn open() -> Arc<Guard> {
        Guard::new(Parts {
            trust: Trust::default(),
            audit: Audit::default(),
            clock: Arc::new(SystemClock),
            account: "000000000000".to_owned(),
            region: "us-east-1".to_owned(),
            trusted_proxies: Vec::new(),
            plain_http: PlainHttp::Anywhere,
        })
    }

    /// Connects the guard to the metadata, which has the users and the streams.
    pub fn attach(&self, metadata: Metadata) {
        self.metadata.get_or_init(|| metadata);
    }

    /// Connects the guard to the tables, which provides the tags of deliveries and the name of the
    /// node.
    pub fn attach_tables(&self, tables: Tables) {
        self.tables.get_or_init(|| tables);
    }

    /// The node's view, which is empty until it has joined its cluster.
    pub fn view(&self) -> Arc<View> {
        self.metadata.get().map(|metadata| metadata.views.borrow().clone()).unwrap_or_default()
    }

    /// Whether the cluster was founded to serve AWS calls from other machines only over TLS.
    pub fn requires_tls(&self) -> bool {
        self.metadata.get().is_some_and(|metadata| metadata.views.borrow().security.requires_tls)
    }

    /// Whether the fault token of a request must be refused, because it has crossed the network
    /// without the TLS that the cluster requires.
    pub fn refuses_plain_token(&self, remote: Remote, headers: &HeaderMap) -> bool {
        let view = self.view();
        let is_required =
            view.security.requires_tls && view.cluster_version >= cluster_version::TOKEN_OVER_TLS;

        let client = remote.client(headers, &self.parts.trusted_proxies);
        is_required && !self.parts.plain_http.admits(client)
    }

    /// Whether a request has come over TLS, to this node or to a trusted proxy.
    pub fn is_over_tls(&self, remote: Remote, headers: &HeaderMap) -> bool {
        remote.client(headers, &self.parts.trusted_proxies).is_over_tls
    }

    /// The cluster's own account and region.
    pub fn home<'a>(&'a self, view: &'a View) -> (&'a str, &'a str) {
        view.home_or(&self.parts.account, &self.parts.region)
    }

    /// A secret that all nodes have, also during a rotation.
    pub fn common_secret(&self) -> Option<Secret> {
        let posture = self.parts.trust.now();
        let view = self.view();
        let current = view.security.secret_id().and_then(|id| posture.secrets()?.get(id));
        current.or_else(|| posture.secrets()?.all().last()).cloned()
    }

    /// The name of the stream that has this incarnation, which is usually `likely`.
    pub async fn name_of(
        &self,
        likely: &StreamName,
        incarnation: Incarnation,
    ) -> Option<StreamName> {
        let find = |view: Arc<View>| {
            let mut streams = view.streams.get(likely).into_iter().chain(view.streams.values());
            streams
                .find(|stream| stream.incarnation == incarnation)
                .map(|stream| stream.name.clone())
        };
        match find(self.view()) {
            None if self.confirm().await => find(self.view()),
            found => found,
        }
    }
}

fn cache<T>(cache: &mut HashMap<String, T>, key: String, value: T) {
    if cache.len() >= CACHED_MAX {
        cache.clear();
    }
    cache.insert(key, value);
}
