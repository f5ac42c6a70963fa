//! Creates queues, and carries their calls to the leader of the tables' group, which holds their
//! delivery state.
//!
//! Invariant: a response is sent only after its changes are committed. Must not know HTTP.
//!
//! ```text
//!  service --> leader_calls --> term: the ledger, one batch at a time --> the tables' group
//!                                ^            ^
//!            supply: reads ahead-'            '-upkeep: starts, expiry, metrics
//! ```
//!
//! `service` (long polls and receipt handles) and `leader_calls` (retries and forwarding) run on
//! any node, and the others only on the leader. `calls` has the messages between them.

mod calls;
mod leader_calls;
mod service;
mod supply;
mod term;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tristream_base::opaque::Opaque;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_proto::domain::{StoredRecord, Timestamp};
use tristream_queues::Ledger;
use tristream_router::Reads;
use tristream_router::{Error, Router};
use tristream_state::metadata::{Attempt, Command, Queue, QueueChange, Stream};

use self::service::Service;
use self::supply::Supply;
use crate::tables::Tables;

pub use leader_calls::OPERATION;
pub use tristream_queues::{Action, Counts};

/// A long poll is reissued after this time, so that it notices a new leader.
const POLL_TIME: Duration = Duration::from_secs(1);
/// The deadline of one attempt, without its wait.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);

/// The state of the queues during one term in which this node leads the tables' group.
struct Term {
    router: Router,
    reads: Reads,
    queues: Queues,
    tasks: Tasks,
    ended: CancellationToken,
    /// The read-ahead state, by queue. Only queues with a recent receive have an entry.
    supplies: Mutex<BTreeMap<u64, Arc<Supply>>>,
    number: u64,
    begun: Instant,
    ledger: Mutex<Ledger>,
    /// The calls that wait for the next batch. Absent once the term has ended.
    waiting: Mutex<Option<Vec<oneshot::Sender<()>>>>,
    wake: Notify,
}

/// A request for records.
#[derive(Clone, Copy, Debug)]
pub struct Receive {
    /// Whether it asks for dead letters.
    pub is_dead: bool,
    /// The most records.
    pub limit: u32,
    /// How long it waits for the first one.
    pub wait: Duration,
    /// Replaces the queue's visibility timeout.
    pub visibility_seconds: Option<u32>,
}

/// A delivered record.
#[derive(Clone, Debug)]
pub struct Received {
    /// The receipt handle.
    pub handle: String,
    /// The record's ID, which is the same in every delivery.
    pub id: String,
    /// The record.
    pub record: StoredRecord,
    /// When it was first received.
    pub first_received: Timestamp,
    /// How many times it was received, including this time.
    pub count: u32,
}

/// The queues, as one node serves them. Clones are handles.
#[derive(Clone)]
pub struct Queues {
    router: Router,
    reads: Reads,
    tables: Tables,
    service: Arc<Opaque<Service>>,
    /// The client's request for which this handle changes a queue: see [`Queues::for_attempt`].
    attempt: Option<Attempt>,
}

impl Queues {
    /// The queues of a node, which leads none before [`Queues::start`].
    pub fn new(reads: Reads, tables: Tables) -> Queues {
        let router = tables.router.clone();
        let service = Arc::new(Opaque::new(Service::default()));
        Queues { router, reads, tables, service, attempt: None }
    }

    /// A handle whose change of a queue is remembered with the client's call, so that a retry does
    /// not repeat it. It must make only one change.
    pub fn for_attempt(&self, attempt: Attempt) -> Queues {
        Queues { attempt: Some(attempt), ..self.clone() }
    }

    /// Looks up a queue by its ID. Returns `None` only after a quorum has confirmed that it does
    /// not exist.
    #[boxed]
    pub async fn queue(&self, id: u64) -> Result<Option<Arc<Queue>>, Error> {
        match self.router.view().queues.get(&id) {
            Some(queue) => Ok(Some(queue.clone())),
            None => Ok(self.router.confirmed_view().await?.queues.get(&id).cloned()),
        }
    }

    /// Creates a queue, and returns it as it was stored. It is usually active by then.
    #[boxed]
    pub async fn create_queue(
        &self,
        stream: &Stream,
        mut queue: Queue,
        deadline: Duration,
    ) -> Result<Queue, Error> {
        let random = || self.router.entropy().u64();
        queue.id = random();
        queue.secret = [random(), random()];
        queue.created = self.router.now();
        queue.stream = stream.name.clone();
        queue.incarnation = stream.incarnation;

        self.tables.create_group(Instant::now() + deadline).await?;
        self.change_queue(&queue, QueueChange::Create(Arc::new(queue.clone())), deadline).await?;

        // The queue exists now, so it is no error if the leader is slow to activate it.
        let mut views = self.router.watch_view();
        let is_settled =
            views.wait_for(|view| view.queues.get(&queue.id).is_none_or(|it| it.is_active));
        let _ = timeout(ATTEMPT_TIME, is_settled).await;
        Ok(queue)
    }

    /// Changes or deletes a queue. Here and below, `StreamNotFound` means that the queue is gone.
    #[boxed]
    pub async fn change_queue(
        &self,
        queue: &Queue,
        change: QueueChange,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = Command::ChangeQueue { id: queue.id, change };
        let command = self.router.of_call(self.attempt, command, &queue.stream);
        self.router.change(command, queue.stream.clone(), deadline).await
    }

    /// Delivers records as soon as there are any. If a response is lost, its records are
    /// redelivered after their visibility timeout.
    #[boxed]
    pub async fn receive(&self, queue: &Queue, receive: Receive) -> Result<Vec<Received>, Error> {
        self.service.receive(self, queue, receive).await
    }

    /// Acts on received records. Returns, for each receipt handle, why it was refused.
    #[boxed]
    pub async fn settle(
        &self,
        queue: &Queue,
        is_dead: bool,
        entries: &[(&str, Action)],
    ) -> Result<Vec<Result<(), &'static str>>, Error> {
        Service::settle(self, queue, is_dead, entries).await
    }

    /// The counts of all started queues, by their IDs.
    #[boxed]
    pub async fn queue_counts(&self) -> Result<BTreeMap<u64, Counts>, Error> {
        if self.router.view().queues.is_empty() {
            return Ok(BTreeMap::new());
        }
        Service::counts(self).await
    }
}
