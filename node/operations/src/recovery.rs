//! Recovery: rebuilds the groups that have lost their majority permanently. This file has the steps
//! that every surviving node runs.
//!
//! ```text
//!  operator --> coordinator --order--> each survivor stores it, and restarts without consensus
//!                           <--remains of all groups--
//!               plan (stored) --------> each survivor writes its part, deletes the order, and
//!                                       starts
//! ```
//!
//! Invariants: a plan is made from logs that cannot change until it is written to them. Every step
//! may be repeated after a crash. A newer order replaces an unfinished one, so the loss of a
//! further node does not block the recovery.

mod archived;
mod coordinator;
mod nodes;
mod plan;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::sleep;
use tristream_archive::Archive;
use tristream_base::disk::Open;
use tristream_base::identity::LockedDirectory;
use tristream_base::members::{Roster, Successor};
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::world::World;
use tristream_boxed::boxed;
use tristream_control::founding::{ProbeResponder, Stop};
use tristream_log::Log;
use tristream_proto::domain::{GroupId, NodeId, Timestamp};
use tristream_raft::salvage::{Refounding, Remains};
use tristream_services::consumer_groups::lag::clamp;
use tristream_services::table_group;
use tristream_state::metadata::offline;
use tristream_state::shard::salvage::{self, End};

use plan::Plan;

/// A node that stops with this reason must be started again.
pub const RESTART: &str = "restarting for a recovery";
/// The name prefix of the file that marks a pending recovery in a data directory.
pub const FILE_PREFIX: &str = "recovery-";
/// The largest message between survivors. It holds the metadata.
pub const MESSAGE_BYTES_MAX: usize = 512 << 20;
const PAUSE: Duration = Duration::from_millis(200);
/// How many groups share a sync.
const WRITES_AT_ONCE: usize = 64;

/// An operator's confirmed request. If there are two orders, the greater one takes precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Order {
    /// The least term of the recovered metadata, by which a node knows that it has carried out the
    /// order.
    term: u64,
    coordinator: NodeId,
    lost: BTreeMap<String, NodeId>,
}

/// The unfinished recovery of this node. Stored as JSON.
#[derive(Clone, Serialize, Deserialize)]
struct Pending {
    order: Order,
    /// Whether it has replaced an order whose plan some survivors may have written.
    is_interrupted: bool,
    /// Only the coordinator has it.
    plan: Option<Plan>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    cluster: String,
    to: NodeId,
    /// `None` for a preview, which a node serves while it runs.
    order: Option<Order>,
    step: Step,
}

#[derive(Clone, Serialize, Deserialize)]
enum Step {
    /// Asks for a [`Standing`].
    Metadata,
    /// Asks for the [`Replicas`] of the groups in this view.
    Replicas(String),
    Write(Plan),
}

/// What a survivor knows of the cluster.
#[derive(Serialize, Deserialize)]
struct Standing {
    metadata: Remains,
    view: String,
    successors: Vec<Successor>,
    removed: Vec<NodeId>,
    /// The term of its unfinished order.
    pending: Option<u64>,
    is_interrupted: bool,
    now: Timestamp,
}

type Replicas = BTreeMap<GroupId, (Remains, End)>;

/// This node's part in recoveries.
pub struct Recovery {
    directory: Arc<LockedDirectory>,
    probe_responder: ProbeResponder,
    roster: Roster,
    log: Log,
    archive: Option<Archive>,
    world: World,
    tasks: Tasks,
    pending: Mutex<Option<Pending>>,
    /// The order for which this process has started without consensus.
    started_for: Option<Order>,
    /// What the pending order waits for.
    waits_for: watch::Sender<Option<String>>,
}

/// The file name includes the node ID, so that a directory that has rejoined ignores an order for
/// its former ID.
fn file_name(roster: &Roster) -> String {
    format!("{FILE_PREFIX}{}", roster.now().me)
}

impl Recovery {
    /// Reads the pending order, if there is one. No group may open before [`Recovery::finish`] has
    /// returned.
    #[boxed]
    pub async fn open(
        directory: Arc<LockedDirectory>,
        probe_responder: ProbeResponder,
        roster: Roster,
        log: Log,
        archive: Option<Archive>,
        world: World,
        tasks: Tasks,
    ) -> anyhow::Result<Arc<Recovery>> {
        let path = directory.path().join(file_name(&roster));
        let read = async {
            let file = world.disk.open(&path, Open::Existing)?;
            io::Result::Ok(serde_json::from_slice(&file.read_at(0, file.len()? as usize).await?)?)
        };
        let pending: Option<Pending> = match read.await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read.with_context(|| format!("cannot read {}", path.display()))?),
        };
        // After a crash, the file's creation or removal may not be durable yet.
        world.disk.sync_dir(directory.path()).await.context("cannot sync the data directory")?;
        let started_for = pending.as_ref().map(|pending| pending.order.clone());
        let coordinator = started_for.as_ref().map(|order| roster.now().name_of(order.coordinator));
        let waits_for =
            watch::Sender::new(coordinator.map(|name| format!("{name} has not sent its plan")));
        let pending = Mutex::new(pending);
        Ok(Arc::new(Recovery {
            directory,
            probe_responder,
            roster,
            log,
            archive,
            world,
            tasks,
            pending,
            started_for,
            waits_for,
        }))
    }

    /// Returns once this node has no pending order. Until then, `ready` says what it waits for.
    #[boxed]
    pub async fn finish(self: Arc<Self>, ready: &watch::Sender<Result<(), String>>) {
        if let Some(order) =
            self.started_for.clone().filter(|it| it.coordinator == self.roster.now().me)
        {
            self.tasks.spawn(Kind::Boot, self.clone().coordinate(order));
        }
        let mut waits_for = self.waits_for.subscribe();
        loop {
            let Some(why) = waits_for.borrow_and_update().clone() else { return };
            tracing::info!("recovering: {why}");
            let _ = ready.send_replace(Err(format!("put=no read=no: recovering: {why}")));
            let _ = waits_for.changed().await;
        }
    }

    /// Responds to the coordinator, which repeats a request that fails.
    #[boxed]
    pub async fn exchange(self: Arc<Self>, request: Bytes) -> anyhow::Result<Vec<u8>> {
        let Request { cluster, to, order, step } = serde_json::from_slice(&request)?;
        let members = self.roster.now();
        ensure!(
            (&cluster, to) == (&members.cluster, members.me),
            "another node responds at its address"
        );
        if let Some(order) = &order {
            self.adopt(order.clone()).await?;
        }
        let mut pending = self.pending.lock().await;
        let current = pending.as_ref().map(|pending| &pending.order);
        if order.is_some() && current.is_none() && matches!(step, Step::Write(_)) {
            return Ok(serde_json::to_vec(&())?);
        }
        ensure!(order.is_none() || order.as_ref() == current, "it follows a newer recovery");
        ensure!(order.is_none() || order == self.started_for, "it is restarting");
        Ok(match step {
            Step::Metadata => serde_json::to_vec(&self.standing(pending.as_ref()).await?)?,
            Step::Replicas(view) => serde_json::to_vec(&self.replicas(view).await?)?,
            Step::Write(plan) => {
                ensure!(order.is_some(), "a preview writes nothing");
                self.write(plan).await?;
                *pending = None;
                self.waits_for.send_replace(None);
                serde_json::to_vec(&())?
            }
        })
    }

    /// Stores an order and restarts the node, unless the order is known or outdated. Canceling the
    /// caller cannot leave this half done.
    async fn adopt(self: &Arc<Self>, order: Order) -> anyhow::Result<()> {
        let this = self.clone();
        let (done, result) = oneshot::channel();
        self.tasks.spawn(Kind::Boot, async move {
            let stored = this.store(order).await;
            let is_new = matches!(stored, Ok(true));
            let _ = done.send(stored);
            if is_new {
                // Allow time to send the response before the node stops.
                sleep(PAUSE).await;
                this.probe_responder.fail(&this.tasks, &Stop::Recovery.error(RESTART));
            }
        });
        result.await.context("it is stopping")?.map(drop)
    }

    async fn store(&self, order: Order) -> anyhow::Result<bool> {
        let mut pending = self.pending.lock().await;
        let is_fenced =
            |it: &Pending| it.order.lost.values().any(|lost| *lost == order.coordinator);
        ensure!(
            !self.roster.now().is_gone(order.coordinator)
                && !pending.as_ref().is_some_and(is_fenced),
            "it takes the coordinator for lost"
        );
        let is_outdated = match &*pending {
            Some(pending) => order <= pending.order,
            None => {
                self.log.group(GroupId::META).state().last.is_some_and(|it| order.term <= it.term)
            }
        };
        if !is_outdated {
            tracing::warn!(lost = ?order.lost.keys(), "an operator has declared nodes lost for good");
            let new = Pending { order, is_interrupted: pending.is_some(), plan: None };
            self.save(&new).await?;
            *pending = Some(new);
            self.waits_for.send_replace(Some("this node is restarting".to_owned()));
        }
        Ok(!is_outdated)
    }

    async fn save(&self, pending: &Pending) -> anyhow::Result<()> {
        let name = file_name(&self.roster);
        let written = self.directory.write(&name, serde_json::to_string(pending)?).await;
        written
            .with_context(|| format!("cannot write {}", self.directory.path().join(name).display()))
    }

    async fn standing(&self, pending: Option<&Pending>) -> anyhow::Result<Standing> {
        let examined = offline::examine(&self.log.group(GroupId::META)).await;
        let (metadata, view) = examined.context("cannot read its metadata")?;
        let members = self.roster.now();
        Ok(Standing {
            metadata,
            view: String::from_utf8(offline::encode(view)?.into())?,
            successors: members.successors.clone(),
            removed: members.removed.clone(),
            pending: pending.map(|pending| pending.order.term),
            is_interrupted: pending.is_some_and(|pending| pending.is_interrupted),
            now: self.world.clock.now(),
        })
    }

    async fn replicas(&self, view: String) -> anyhow::Result<Replicas> {
        let view = offline::decode(view.into())?;
        let mut replicas = Replicas::new();
        let streams = view.streams.values();
        let shards: BTreeMap<_, _> = streams
            .flat_map(|it| it.all_shards().map(move |shard| (shard.group, (it, shard))))
            .collect();
        for group in self.log.groups() {
            // A node opens a group only after its own log has the metadata for it.
            ensure!(
                !group.is_shard() || group.0 < view.next_group,
                "it holds group {group}, which the surviving metadata lacks and a recovery would delete"
            );
            let log = self.log.group(group);
            let replica = match shards.get(&group) {
                Some((stream, shard)) => {
                    salvage::examine(shard, &log, stream.settings.data_keys.newest()).await
                }
                None if group == GroupId::TABLES => {
                    table_group::offline::examine(&log).await.map(|it| (it.0, End::default()))
                }
                None => continue,
            };
            replicas.insert(group, replica.with_context(|| format!("cannot read group {group}"))?);
        }
        Ok(replicas)
    }

    /// The metadata comes first, so that a later recovery knows every group that this one has
    /// begun.
    async fn write(&self, mut plan: Plan) -> anyhow::Result<()> {
        let state = Bytes::from(plan.view);
        let me = self.roster.now().me;
        plan.metadata.replace(&self.log.group(GroupId::META), &state, &plan.nodes).await?;
        let view = offline::decode(state)?;

        let log = self.log.group(GroupId::TABLES);
        if let Some(tables) = plan.groups.get(&GroupId::TABLES).filter(|it| it.last().node == me) {
            let (_, rows) = table_group::offline::examine(&log).await?;
            let (rows, rewound) = clamp::rows(rows, &view, &plan.ends)?;
            for group in rewound {
                tracing::warn!(
                    "{group} had read records that are lost: its checkpoints were moved back"
                );
            }
            tables.replace(&log, &rows, &[]).await?;
            plan.groups.remove(&GroupId::TABLES);
        }

        let write = |(group, log): (GroupId, Refounding)| async move {
            log.write(&self.log.group(group), me).await
        };
        futures::stream::iter(plan.groups)
            .map(Ok)
            .try_for_each_concurrent(WRITES_AT_ONCE, write)
            .await?;

        // The lost ids are fenced once `eligibility` has saved their successors.
        self.roster.learn(&view.successors, &view.layout.removed);
        while self.probe_responder.identity().successors.len() < view.successors.len() {
            sleep(PAUSE / 10).await;
        }

        match self.world.disk.remove(&self.directory.path().join(file_name(&self.roster))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        self.world.disk.sync_dir(self.directory.path()).await?;
        tracing::info!("this node has written its part of the recovery");
        Ok(())
    }
}
