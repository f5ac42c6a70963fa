//! Autoscaling: splits and merges the shards of on-demand streams so that they fit the load. Runs
//! on the metadata leader.
//!
//! Every 3 seconds it asks the leaders of the shards for their load, lets `autoscale_rule` decide,
//! and proposes the splits and merges; `saga` carries them out. It remembers only when it last
//! warned of a hot key, so a new metadata leader continues without a handover. Must not know how a
//! reshard is carried out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_base::clock::Clock;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, ShardId, StreamName};
use tristream_proto::wire;
use tristream_router::Router;
use tristream_state::metadata::rescale_plan::Step;
use tristream_state::metadata::{Command, Outcome, Stream, StreamMode, View};
use tristream_state::shard::Observed;

use super::autoscale_rule::{self, Decision, HotKey};
use crate::group_status::all_groups;
use crate::shard_load::observed;

/// Time between two decisions.
const INTERVAL: Duration = Duration::from_secs(3);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The dependencies of autoscaling.
pub struct Parts {
    /// Asks the leaders of the shards, and proposes to the metadata group.
    pub router: Router,
    /// Provides the timestamps of splits and merges.
    pub clock: Arc<dyn Clock>,
    /// Counts the splits, merges and hot keys.
    pub metrics: Arc<Metrics>,
    /// Time over which loads are observed.
    pub window: Duration,
}

/// Starts the loop; it ends with the node.
pub fn start(parts: Parts, tasks: &Tasks) {
    tasks.spawn(Kind::StreamKeeper, run(parts));
}

async fn run(parts: Parts) {
    let mut warnings = Warnings::default();
    loop {
        sleep(INTERVAL).await;
        let router = &parts.router;
        let leads = router.leader_of(GroupId::META) == Some(router.members().me);
        let hot_keys = if leads && has_on_demand(&router.view()) {
            parts.scale(&mut warnings).await
        } else {
            0
        };
        parts.metrics.set_hot_keys(hot_keys);
    }
}

fn has_on_demand(view: &View) -> bool {
    view.streams.values().any(|stream| stream.mode == StreamMode::OnDemand)
}

impl Parts {
    /// Decides once for every on-demand stream, and proposes the steps. Returns the number of
    /// shards with a hot key.
    async fn scale(&self, warnings: &mut Warnings) -> usize {
        let loads = shard_loads(&self.router).await;
        // Read the view after the loads, so that it includes every reshard that began while they
        // were collected.
        let view = self.router.view();
        let mut room = view.shards_max().saturating_sub(planned_shards(&view));
        let mut hot_keys = 0;
        for stream in view.streams.values() {
            let Decision { steps, hot_keys: hot, wanted } =
                autoscale_rule::decide(stream, &loads, self.window, room);
            for &(shard, key) in &hot {
                warnings.warn(stream, shard, key, self.window);
            }
            hot_keys += hot.len();
            for step in steps {
                room = room.saturating_sub(usize::from(matches!(step, Step::Split { .. })));
                self.propose(stream, step, wanted).await;
            }
        }
        warnings.forget(self.window);
        hot_keys
    }

    async fn propose(&self, stream: &Stream, step: Step, wanted: usize) {
        let name = stream.name.clone();
        let incarnation = stream.incarnation;
        let now = self.clock.now();
        let while_updating = true;
        let (kind, command) = match step {
            Step::Split { shard, at } => {
                ("split", Command::SplitShard { name, incarnation, shard, at, now, while_updating })
            }
            Step::Merge { shard, adjacent } => (
                "merge",
                Command::MergeShards { name, incarnation, shard, adjacent, now, while_updating },
            ),
        };
        match self.router.propose_here(&command, PROPOSE_DEADLINE).await {
            Ok((_, Outcome::Done)) => {
                self.metrics.observe_on_demand_step(kind);
                tracing::info!(stream = %stream.name, ?kind, wanted, "autoscaling is starting a split or merge");
            }
            // The shard map changed meanwhile, or the stream was deleted; the next decision sees
            // that.
            Ok((_, outcome)) => {
                tracing::info!(stream = %stream.name, ?kind, ?outcome, "the metadata group refused a step of autoscaling");
            }
            Err(error) => {
                tracing::info!(stream = %stream.name, ?kind, %error, "autoscaling could not propose a step");
            }
        }
    }
}

/// Number of open shards once every reshard under way is finished.
fn planned_shards(view: &View) -> usize {
    let reshards = view.streams.values().flat_map(|stream| &stream.reshards);
    reshards.fold(view.open_shards(), |count, reshard| {
        (count + reshard.children.len()).saturating_sub(reshard.parents.len())
    })
}

/// When a warning about each shard's hot key was last logged. One warning per window is enough.
#[derive(Default)]
struct Warnings {
    at: BTreeMap<(StreamName, ShardId), Instant>,
}

impl Warnings {
    fn warn(&mut self, stream: &Stream, shard: ShardId, hot: HotKey, window: Duration) {
        let now = Instant::now();
        let known = (stream.name.clone(), shard);
        if self.at.get(&known).is_some_and(|at| now < *at + window) {
            return;
        }
        self.at.insert(known, now);
        // Do not log the hash key of an encrypted stream, because the partition key could be
        // guessed from it.
        let is_secret = stream.settings.encryption_key.is_some();
        tracing::warn!(
            stream = %stream.name,
            %shard,
            hash_key = (!is_secret).then(|| tracing::field::display(hot.key)),
            percent = (hot.share * 100.0).round(),
            "one key exceeds the shard capacity: splitting will not help"
        );
    }

    /// Forgets the warnings that are older than `window`, so that the map stays small.
    fn forget(&mut self, window: Duration) {
        let now = Instant::now();
        self.at.retain(|_, at| now < *at + window);
    }
}

/// The loads of the open shards of on-demand streams. Those whose leader did not respond within
/// a second are missing.
#[boxed]
async fn shard_loads(router: &Router) -> BTreeMap<GroupId, Observed> {
    let load = |group: wire::GroupStatus| Some((GroupId(group.group), observed(group.load?)));
    all_groups(router).await.1.into_iter().filter_map(load).collect()
}
