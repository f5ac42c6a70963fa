//! A node's part in sharing settings: as the leader it chooses the cluster's values, and it adopts
//! the stored ones.
//!
//! Invariants: a node that is new in its cluster serves no client before it has the stored values
//! or knows that there are none. A node whose own values contradict them stops. Must not know the
//! rules (`metadata::SharedSettings`).

use std::sync::Arc;

use futures::FutureExt;
use tokio::time::sleep;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_router::Router;
use tristream_state::metadata::cluster_version::AGREEMENT;
use tristream_state::metadata::{self, SharedSettings, View};

use super::{PAUSE_MIN, awaits_first_rise, run};
use crate::Handles;

/// The subjects of warnings.
const DISPUTED: &str = "settings of the cluster";
const OVERRULED: &str = "settings of the node";

/// One node's state in the agreement on shared settings.
#[derive(Clone)]
pub struct Agreement {
    own: SharedSettings,
    has_joined: bool,
    is_restored: bool,
    metrics: Arc<Metrics>,
}

impl Agreement {
    /// A node that is set to `own`. The flags tell whether it has joined, or founded a restored
    /// cluster, at this start.
    pub fn new(
        own: SharedSettings,
        has_joined: bool,
        is_restored: bool,
        metrics: Arc<Metrics>,
    ) -> Self {
        Agreement { own, has_joined, is_restored, metrics }
    }

    /// Starts the loop that raises the version, and opens the node to clients as soon as it may.
    /// `adopt` gets the values in force before the node serves, and whenever they change.
    pub fn start(
        self,
        handles: Arc<Handles>,
        metadata: metadata::Handle,
        adopt: impl Fn(&SharedSettings) + Send + 'static,
        tasks: &Tasks,
    ) {
        let parts = (self, handles, metadata);
        tasks.spawn_loop("cluster version", parts.clone(), |(agreement, handles, metadata)| {
            run(handles, metadata, agreement)
        });

        // The lock lets one run after the other use `adopt`, which cannot be cloned.
        let parts = (parts, Arc::new(tokio::sync::Mutex::new(adopt)), tasks.clone());
        tasks.spawn_loop("shared settings", parts, |parts| async move {
            let ((agreement, handles, metadata), adopt, failing) = parts;
            let adopt = adopt.lock_owned().await;
            let adopt = move |settings: &SharedSettings| (*adopt)(settings);
            if let Err(contradiction) = agreement.follow(&handles.router, &metadata, adopt).await {
                failing.failed(Kind::Boot, contradiction);
            }
        });
    }

    async fn follow(
        &self,
        router: &Router,
        metadata: &metadata::Handle,
        adopt: impl Fn(&SharedSettings),
    ) -> Result<(), String> {
        let mut views = metadata.watch();
        let mut adopted = None;
        let mut may_serve = false;
        let mut caught_up = self.catch_up(router, metadata).boxed();
        loop {
            let stored = views.borrow_and_update().shared.clone();
            let in_force = stored.as_deref().unwrap_or(&self.own);
            if adopted.as_ref() != Some(in_force) {
                in_force.check_member(&self.own)?;
                self.report(in_force);
                adopt(adopted.insert(in_force.clone()));
            }
            may_serve |= stored.is_some();
            if may_serve {
                router.finish_starting();
                caught_up = std::future::pending().boxed();
            }
            tokio::select! {
                biased;
                () = &mut caught_up, if !may_serve => may_serve = true,
                Ok(()) = views.changed() => {}
                else => return Ok(()),
            }
        }
    }

    /// Waits until the node may serve even if its view has no settings.
    async fn catch_up(&self, router: &Router, metadata: &metadata::Handle) {
        if self.is_restored {
            // A restored cluster always stores settings, and they decide who owns its streams.
            std::future::pending::<()>().await;
        }

        let mut views = metadata.watch();
        while awaits_first_rise(metadata) && views.changed().await.is_ok() {}

        while self.has_joined && !router.fresh_view().await.is_confirmed {
            sleep(PAUSE_MIN * 4).await;
        }
    }

    fn report(&self, in_force: &SharedSettings) {
        let own = &self.own;
        let warnings = self.metrics.warnings();
        if own != in_force {
            tracing::info!("this node adopts the cluster's settings: {in_force}");
        }
        if !self.asks_to_change(in_force) {
            warnings.clear(OVERRULED);
            return;
        }

        let asked = in_force.changed_by(std::slice::from_ref(own));
        let advice = if has_same_owner(in_force, &asked) {
            "give all nodes the same settings"
        } else {
            "the account and region change only if all nodes are set alike, and there is no \
             stream, table, job, user or policy. Otherwise, remove the setting; clients can use \
             any region without it"
        };
        let text =
            format!("this node is set to {own}, but uses the cluster's {in_force}: {advice}");
        tracing::warn!("{text}");
        warnings.set(OVERRULED, text);
    }

    fn asks_to_change(&self, stored: &SharedSettings) -> bool {
        stored.changed_by(std::slice::from_ref(&self.own)) != *stored
    }

    /// Whether this node, as the leader, has a reason to ask the others for their values.
    pub(super) fn is_pending(&self, view: &View) -> bool {
        view.cluster_version >= AGREEMENT
            && view.shared.as_ref().is_none_or(|it| self.asks_to_change(it))
    }

    /// The values to store, if any, given the names and values of all other nodes.
    pub(super) async fn choose(
        &self,
        handles: &Handles,
        metadata: &metadata::Handle,
        others: Vec<(String, SharedSettings)>,
    ) -> Option<SharedSettings> {
        let all = Vec::from_iter(others.iter().map(|(_, it)| it).chain([&self.own]).cloned());
        if let Some(stored) = metadata.view().shared.as_deref() {
            let mut next = stored.changed_by(&all);
            if !has_same_owner(stored, &next) && !self.may_change_owner(handles, stored).await {
                next.account.clone_from(&stored.account);
                next.region.clone_from(&stored.region);
            }
            return (next != *stored).then_some(next);
        }
        let first = SharedSettings::first(&all, !self.is_restored && !awaits_first_rise(metadata));
        self.end_dispute();
        if first.is_none() {
            let others =
                String::from_iter(others.iter().map(|(name, it)| format!(", {name} has {it}")));
            self.metrics.warnings().set(DISPUTED, format!(
                "the nodes disagree on who owns the streams (this node has {}{others}), so each uses its own \
                 values: correct `account` and `region` where they are wrong, and restart those nodes",
                self.own
            ));
        }
        first
    }

    /// Stored names omit the cluster's own account and region, so another owner would change what
    /// they mean. It is therefore allowed only in an empty cluster.
    async fn may_change_owner(&self, handles: &Handles, stored: &SharedSettings) -> bool {
        match handles.tables.any_content().await {
            Ok(None) => return true,
            Ok(Some(content)) => {
                let SharedSettings { account, region, .. } = stored;
                let text = format!(
                    "the cluster keeps account {account} in {region}, because it has {content}"
                );
                self.metrics.warnings().set(DISPUTED, text);
            }
            Err(error) => tracing::debug!(%error, "cannot tell whether the cluster is empty"),
        }
        false
    }

    /// Withdraws the leader's warning that the nodes disagree.
    pub(super) fn end_dispute(&self) {
        self.metrics.warnings().clear(DISPUTED);
    }
}

fn has_same_owner(one: &SharedSettings, other: &SharedSettings) -> bool {
    one.account == other.account && one.region == other.region
}
