//! Resharding: carries out splits and merges, and autoscales on-demand streams. Runs on the node
//! that leads the metadata group.
//!
//! Owns the order of the steps (docs/internals/resharding.md). Invariant: the metadata view says
//! what is left to do, and a repeated step has no effect. So a new metadata leader continues from
//! the view, and needs no state from the old leader. The steps must not know who asked for a
//! reshard, nor what a parent shard passes to its children.
//!
//! ```text
//!  metadata view --> work_queue  lists the work: reshards to finish, splits and merges to begin
//!                    driver      does it: up to 16 pieces at a time, each until it succeeds
//!                      |---> saga     the steps of one split or merge  --> calls --> router,
//!                      |                                                             metadata
//!                      '---> rescale  begins the splits and merges of  --> calls --> metadata
//!                                     an `UpdateShardCount`
//!  metadata view --> expire      removes closed shards whose retention is over
//!  shard loads ----> autoscale   asks autoscale_rule (pure) which splits and merges an on-demand
//!                                stream needs
//! ```

pub mod autoscale;
pub mod autoscale_rule;
mod calls;
pub mod checked;
mod child_opening;
mod driver;
mod expire;
mod rescale;
mod saga;
mod steps;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod work_queue;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tristream_base::clock::Clock;
use tristream_base::failpoint::Failpoints;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_raft::{Groups, Leadership};
use tristream_router::Reads;
use tristream_router::Router;
use tristream_state::metadata;

use calls::Cluster;
use driver::Driver;

pub use steps::Steps;

/// The dependencies of resharding.
pub struct Parts {
    /// The handle of the metadata group.
    pub metadata: metadata::Handle,
    /// Calls the leaders of shards.
    pub router: Router,
    /// Inspects closed shards.
    pub reads: Reads,
    /// The Raft groups of this node, one for every shard.
    pub groups: Groups,
    /// Wall-clock time, for the wait before a seal.
    pub clock: Arc<dyn Clock>,
    /// Lets a test pause or kill the node after each step.
    pub failpoints: Arc<dyn Failpoints>,
    /// Records how long each step took.
    pub metrics: Arc<Metrics>,
    /// Overrides the length of a day of retention. See `Stream::kept`.
    pub retention_day: Option<Duration>,
    /// Time over which the load of on-demand streams is observed.
    pub on_demand_window: Duration,
}

/// Starts the tasks of resharding. They end with the node.
pub fn start(parts: Parts, tasks: &Tasks) {
    let Parts { metadata, router, reads, groups, clock, failpoints, metrics, .. } = parts;
    let day = parts.retention_day;

    let autoscaling = autoscale::Parts {
        router: router.clone(),
        clock: clock.clone(),
        metrics: metrics.clone(),
        window: parts.on_demand_window,
    };
    autoscale::start(autoscaling, tasks);

    let leader = metadata.watch_leader();
    let steps = Steps { router };
    let calls =
        Cluster { metadata: metadata.clone(), steps, groups, clock: clock.clone(), failpoints };
    let driver = Driver::new(metadata.watch(), calls, metrics);
    let of_driver = leader.clone();
    let of_expiry = leader;
    tasks.spawn(Kind::Resharder, async move {
        while_leading(of_driver, || driver.drive().boxed()).await;
    });
    tasks.spawn(Kind::Resharder, async move {
        let expire = || expire::run(&metadata, &reads, day).boxed();
        while_leading(of_expiry, expire).await;
    });
}

/// Starts `work` each time this node becomes the metadata leader, and drops it at its next await
/// when the leadership ends. Returns when the group closes or the work ends by itself.
async fn while_leading<'a>(
    mut leader: watch::Receiver<Leadership>,
    work: impl Fn() -> BoxFuture<'a, ()>,
) {
    loop {
        let Ok(term) = leader.wait_for(|now| now.ready_here).await.map(|now| now.term) else {
            return;
        };

        let lost = async {
            let ended = leader.wait_for(|now| !now.ready_here || now.term != term).await;
            ended.is_ok()
        };
        tokio::select! {
            biased;
            group_is_open = lost => if !group_is_open {
                return;
            },
            () = work() => return,
        }
    }
}
