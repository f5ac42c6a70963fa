//! The background task of a member. It runs one *holder* task for each shard that the cluster
//! assigns to the member, and asks the holder to release the shard, or stops it, when the
//! assignment changes.
//!
//! Invariant: only one holder reads a shard in each epoch, and it starts from the first assignment
//! with that epoch. Only that assignment is certain to have current batch bounds, because from then
//! on the holder, and no one else, changes them. Must not know batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tristream_proto::domain::{Shard, ShardId};
use tristream_proto::wire;

use super::holder::{Holder, Shared, Wish};
use super::session::Session;
use super::{Batch, GroupOptions};
use crate::error::Error;
use crate::gap::Gap;

/// What a member knows of its membership.
pub(super) enum Standing {
    Joining,
    Holds(Vec<ShardId>),
    Failed(Error),
}

/// The channels that deliver batches, errors and gaps to the `Member`.
#[derive(Clone)]
pub(super) struct Outlets {
    pub(super) batches: mpsc::Sender<Batch>,
    pub(super) troubles: mpsc::Sender<Error>,
    pub(super) gaps: mpsc::Sender<Gap>,
    pub(super) reported: Arc<parking_lot::Mutex<BTreeMap<ShardId, Gap>>>,
}

impl Outlets {
    /// Reports a gap once, although both the session and the shard's subscription may name it.
    pub(super) fn report_gap(&self, gap: Option<Gap>) {
        if let Some(gap) = gap
            && self.reported.lock().insert(gap.shard, gap) != Some(gap)
        {
            let _ = self.gaps.try_send(gap);
        }
    }

    /// Reports an error that is not final, unless an earlier one is still unread.
    pub(super) fn report(&self, error: Error) {
        let _ = self.troubles.try_send(error);
    }
}

struct Driver {
    shared: Arc<Shared>,
    /// The cluster that sent the first assignment. A different one later means that it was restored
    /// from a backup.
    cluster: Option<String>,
    /// For each shard, the newest epoch in which the member has held it, and the channel to its
    /// holder while it is assigned.
    leases: BTreeMap<ShardId, (u64, Option<watch::Sender<Wish>>)>,
    holders: JoinSet<()>,
    failures: mpsc::Sender<Error>,
}

/// Runs a member until an error is final.
pub(super) async fn run(
    session: Session,
    options: GroupOptions,
    outlets: Outlets,
    standing: watch::Sender<Standing>,
) {
    let turns = session.client.options().subscriptions_max.clamp(1, Semaphore::MAX_PERMITS);
    let shared = Arc::new(Shared {
        client: session.client.clone(),
        join: session.join.clone(),
        options,
        outlets: outlets.clone(),
        turns: Arc::new(Semaphore::new(turns)),
        is_crowded: AtomicBool::new(false),
    });
    let (failures, mut failed) = mpsc::channel(1);
    let mut driver = Driver {
        shared,
        cluster: None,
        leases: BTreeMap::new(),
        holders: JoinSet::new(),
        failures,
    };
    let assign = |assignment: wire::Assignment| {
        driver.shared.is_crowded.store(assignment.leases.len() > turns, Ordering::Relaxed);
        standing.send_replace(Standing::Holds(driver.assign(&assignment)?));
        Ok(())
    };
    let error = tokio::select! {
        biased;
        error = session.run(&outlets, assign) => error,
        Some(error) = failed.recv() => error,
    };
    standing.send_replace(Standing::Failed(error));
}

impl Driver {
    /// Returns the assigned shards.
    fn assign(&mut self, assignment: &wire::Assignment) -> Result<Vec<ShardId>, Error> {
        if *self.cluster.get_or_insert_with(|| assignment.cluster.clone()) != assignment.cluster {
            let why = "the cluster was restored from a backup: join the group again";
            return Err(Error::Invalid(why.to_owned()));
        }

        while self.holders.try_join_next().is_some() {}
        let mut shards = Vec::with_capacity(assignment.leases.len());
        for lease in &assignment.leases {
            let shard = Shard::try_from(&lease.shard.clone().unwrap_or_default());
            let shard = shard.map_err(|error| Error::Protocol(error.to_string()))?;
            shards.push(shard.id);
            let wish = if lease.is_recalled { Wish::Release } else { Wish::Hold };

            match self.leases.get(&shard.id) {
                Some((epoch, Some(holder))) if *epoch == lease.epoch && !holder.is_closed() => {
                    // Notify the holder only if the wish has changed, because every notification
                    // interrupts its read.
                    holder.send_if_modified(|it| std::mem::replace(it, wish) != wish);
                }
                known => {
                    let (sender, wishes) = watch::channel(wish);
                    // A recovery can bring back a lease that this member has already finished. Its
                    // new holder gets no sender, so it releases the shard at once.
                    if known.is_none_or(|(epoch, _)| *epoch < lease.epoch) {
                        self.leases.insert(shard.id, (lease.epoch, Some(sender)));
                    } else {
                        drop(sender);
                    }

                    let holder =
                        Holder::new(self.shared.clone(), assignment, lease, &shard, wishes)?;
                    let failures = self.failures.clone();
                    self.holders.spawn(async move {
                        if let Err(error) = Box::pin(holder.run()).await {
                            let _ = failures.try_send(error);
                        }
                    });
                }
            }
        }

        shards.sort_unstable();
        // A holder stops when its sender is dropped.
        let lost = self.leases.iter_mut().filter(|(id, _)| shards.binary_search(id).is_err());
        lost.for_each(|(_, (_, holder))| *holder = None);
        Ok(shards)
    }
}
