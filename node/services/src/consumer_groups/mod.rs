//! Native consumer groups: members share the shards of a stream, and keep their checkpoints in the
//! tables.
//!
//! Each member holds a session with the tables' leader and pings it. There, one coordinator per
//! group keeps an item for each member that has a session, takes shards on their behalf, and pushes
//! to each the shards that it holds. A member then works on a shard by its own steps, at any node.
//! Every step is a conditional write:
//!
//! ```text
//! step     by           condition                           change
//! join     coordinator  the group exists                    the member's item appears
//! leave    coordinator  (its session closed, or was silent  the member's item disappears
//!                       for a second)
//! take     coordinator  the epoch is as seen, the holder's  holder, epoch + 1
//!                       item is gone, the taker's exists,
//!                       all parents have ended
//! fix      member       own epoch and bounds                upto
//! finish   member       own epoch and bounds                position = upto; the next upto, if any
//! end      member       own epoch and bounds                ended; no holder
//! release  member       own epoch                           no holder
//! seek     operator     the group exists                    position; no upto or holder;
//!                                                           epoch + 1, generation + 1
//! delete   operator     the group exists                    all its items disappear
//! ```
//!
//! A member hands out a batch only after `upto` is stored, so the next holder repeats exactly that
//! batch. To balance the group, the coordinator recalls shards, which their holders release between
//! two batches. A new leader gives all members one second to reconnect; that also removes the
//! members of a restored backup.
//!
//! Invariants: safety rests on the conditions alone, so a member wrongly presumed dead or a deposed
//! coordinator costs at most a repeated batch. An idle group writes nothing. Must not know gRPC, or
//! what members do with their records.

mod coordinator;
mod creation;
pub mod cursor;
pub mod items;
pub mod jobs;
pub mod lag;
mod plan;
mod seat;
mod sessions;
mod steps;
pub mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, Incarnation, NodeId, ReadFrom, ShardId, StreamName};
use tristream_raft::Leadership;
use tristream_router::Reads;
use tristream_router::{Error, Router};

use crate::stream_admin::StreamAdmin;
use crate::tables::Tables;

use items::Key;
use seat::Seat;
pub use seat::{Assignment, Held};
pub use sessions::Session;
pub use steps::{Bounds, Step};

/// A member that sends no ping for this long is dead.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often the leader looks for items of deleted streams and expired shards in groups without
/// members.
const SWEEP_PERIOD: Duration = Duration::from_secs(60);
/// How often a node looks for its replica of the tables while that is not open.
const OPEN_PAUSE: Duration = Duration::from_millis(100);
/// How often a follower checks whether that replica is still the one that it watches.
const REOPEN_PERIOD: Duration = Duration::from_secs(5);
/// How often the leader checks that a majority still follows it.
const MAJORITY_PERIOD: Duration = Duration::from_millis(250);

/// A term in which this node leads the tables.
struct Term {
    router: Router,
    reads: Reads,
    tables: Tables,
    /// Until then, members of the previous leader may still reconnect.
    grace_end: Instant,
    /// Held while a group is counted and added, so that the limit on groups is exact.
    creating: tokio::sync::Mutex<()>,
    tasks: Tasks,
    ended: CancellationToken,
    groups: Mutex<BTreeMap<Key, Roll>>,
}

/// The sessions of a group that has a coordinator.
#[derive(Default)]
struct Roll {
    seats: BTreeMap<String, Seat>,
    wake: Arc<Notify>,
}

/// The consumer groups, as one node serves them. Clones are handles.
#[derive(Clone)]
pub struct ConsumerGroups {
    inner: Arc<Inner>,
}

struct Inner {
    router: Router,
    reads: Reads,
    tables: Tables,
    admin: StreamAdmin,
    tasks: Tasks,
    /// The cluster's own account and region.
    home: (String, String),
    /// Present while this node leads the tables.
    term: Mutex<Option<Arc<Term>>>,
}

/// A member of a group, as it names itself.
#[derive(Clone, Debug)]
pub struct Member {
    /// The stream.
    pub stream: StreamName,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The name of the group.
    pub group: String,
    /// The id of the member.
    pub id: String,
}

/// Why a member gets no session, or loses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This node does not lead the tables. Holds the likely leader, if one is known.
    NotLeader(Option<NodeId>),
    /// Any other cause.
    Failed(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::Failed(error)
    }
}

impl ConsumerGroups {
    /// Starts the task that coordinates all groups whenever this node leads the tables. `home` is
    /// the cluster's own account and region.
    pub fn start(
        reads: Reads,
        tables: Tables,
        admin: StreamAdmin,
        home: (String, String),
        tasks: &Tasks,
    ) -> ConsumerGroups {
        let router = tables.router.clone();
        let inner = Inner {
            router,
            reads,
            tables,
            admin,
            tasks: tasks.clone(),
            home,
            term: Mutex::default(),
        };
        let groups = ConsumerGroups { inner: Arc::new(inner) };
        tasks.spawn_loop("consumer groups", groups.clone(), ConsumerGroups::follow_leadership);
        groups
    }

    /// Opens a session. Without `instance`, a missing group is created, and begins at `start`.
    #[boxed]
    pub async fn join(
        &self,
        mut member: Member,
        instance: Option<u64>,
        start: ReadFrom,
    ) -> Result<Session, Refusal> {
        let router = &self.inner.router;
        let key = self.key(&member)?;
        if router.view().tables.is_none() {
            // The first call creates the Raft group, which then has a leader.
            store::run(&self.inner.tables, steps::create_table(&key)).await?;
        }
        let term = self.inner.term.lock().clone();
        let term = term.ok_or_else(|| match router.no_majority_in(GroupId::TABLES) {
            Some(why) if router.led_by(GroupId::TABLES).is_none() => Error::Unavailable(why).into(),
            _ => Refusal::NotLeader(router.leader_of(GroupId::TABLES)),
        })?;
        // A stream has several spellings, but its incarnation is unique in the cluster.
        let view = router.confirmed_view().await?;
        let stream = view.streams.values().find(|stream| stream.incarnation == member.incarnation);
        member.stream = stream.ok_or(Error::StreamNotFound(member.stream))?.name.clone();
        term.seat(self.key(&member)?, member.id, Seat::new(instance, start))
    }

    /// The error for a stream that this node did not know. It is only "not found" if a quorum
    /// confirms that.
    #[boxed]
    pub async fn unknown_stream(&self, name: StreamName, incarnation: Incarnation) -> Error {
        match self.inner.router.confirmed_view().await {
            Ok(view) if view.streams.values().any(|stream| stream.incarnation == incarnation) => {
                Error::Unavailable("this node had not caught up with the metadata".to_owned())
            }
            Ok(_) => Error::StreamNotFound(name),
            Err(error) => error,
        }
    }

    /// Takes a step on a shard that `member` holds in `epoch`. Returns `false` if the member is
    /// fenced.
    #[boxed]
    pub async fn step(
        &self,
        member: &Member,
        shard: ShardId,
        epoch: u64,
        step: Step,
    ) -> Result<bool, Error> {
        let key = self.key(member)?;
        let call = step.call(&key, &member.id, shard, epoch)?;
        let is_accepted = store::write(&self.inner.tables, vec![call]).await?;
        // A coordinator on another node notices at its next check.
        if !matches!(step, Step::Advance { .. })
            && let Some(term) = self.inner.term.lock().clone()
        {
            term.wake(&key);
        }
        Ok(is_accepted)
    }

    fn key(&self, member: &Member) -> Result<Key, Error> {
        items::check_name("a member id", &member.id)?;
        let view = self.inner.router.view();
        let (account, region) = &self.inner.home;
        Key::new(&member.stream, member.incarnation, &member.group, view.home_or(account, region))
    }

    async fn follow_leadership(self) {
        let Inner { router, reads, tables, tasks, term: current, .. } = &*self.inner;
        // A run that panicked has left its term behind.
        let abandoned = current.lock().take();
        if let Some(term) = abandoned {
            term.end();
        }

        if router.watch_view().wait_for(|view| view.tables.is_some()).await.is_err() {
            return;
        }
        // A leader that is cut off does not learn of its successor, and must send its members
        // there.
        let has_majority = || router.led_by(GroupId::TABLES) == Some(router.members().me);
        loop {
            if let Some(mut leader) = tables.local_replica().map(|replica| replica.watch_leader())
                && let Some(number) = elected(&mut leader).await
                && has_majority()
            {
                let term = Term::begin(reads.clone(), tables.clone(), tasks.clone());
                *current.lock() = Some(term.clone());
                tokio::select! {
                    biased;
                    _ = leader.wait_for(|it| !it.ready_here || it.term != number) => {}
                    () = async { while has_majority() { tasks.tick(MAJORITY_PERIOD).await } } => {}
                    () = sweep(&term) => {}
                }
                *current.lock() = None;
                term.end();
            }
            sleep(OPEN_PAUSE).await;
        }
    }
}

/// The term, once this node leads. Gives up after a while, because the replica may have been
/// reopened.
async fn elected(leader: &mut watch::Receiver<Leadership>) -> Option<u64> {
    let leads = timeout(REOPEN_PERIOD, leader.wait_for(|it| it.ready_here)).await;
    Some(leads.ok()?.ok()?.term)
}

/// Starts a coordinator for each group, which ends as soon as the group has no members and needs no
/// cleaning.
async fn sweep(term: &Arc<Term>) {
    loop {
        match store::list(&term.tables).await {
            Ok(keys) => {
                keys.into_iter().for_each(|key| term.visit(key));
                sleep(SWEEP_PERIOD).await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot list the consumer groups; retrying");
                sleep(SILENCE_MAX).await;
            }
        }
    }
}
