//! The Raft group of the lease tables, which holds the rows on which `tristream_tables` evaluates
//! DynamoDB's calls. It also holds the state of the queues, whose batches `queues` makes.
//!
//! Invariants: entries carry changed rows, not expressions, so applying one needs no evaluator and
//! no clock, and replicas of different versions cannot diverge. Every response to a write is in the
//! log before it is sent, including that of a failed condition. Must not know what a row means, or
//! which node leads.
//!
//! ```text
//!  Handle::write --> writer: evaluates --> one Batch --> raft --> machine --> disk::RowStore
//!                    all waiting calls                             |   '--> calls: recent responses
//!                       ^                                          |
//!                       '-- the next batch, once this is applied --'
//! ```

mod batch;
mod calls;
mod keeper;
mod machine;
pub mod offline;
mod space;
mod tokens;
mod writer;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::{self, RuntimeFlavor};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tristream_aws::Exception;
use tristream_base::clock::Clock;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_raft::{Group, Groups, Leadership, ProposeError, Seed};
use tristream_tables::{Changes, Draft, Request, Response, Rows};

pub(crate) use calls::REMEMBERED_MIN;
pub use calls::{Attempt, CallId};
pub use keeper::Keeper;
pub use machine::OpenStore;

use machine::Machine;
use writer::Writer;

/// A handle on this node's replica. Clones are cheap.
#[derive(Clone)]
pub struct Handle {
    replica: Arc<Replica>,
    writer: Writer,
}

/// What the handles and the writer share.
struct Replica {
    group: Group<Machine>,
    clock: Arc<dyn Clock>,
    /// Why the rows could not be read.
    failure: watch::Sender<Option<String>>,
    /// Readers take turns, so that they wait for the machine's lock without occupying a thread
    /// each.
    reading: Semaphore,
}

impl Handle {
    /// Opens the group on this node, and fills a new store from its checkpoint and log.
    #[boxed]
    pub async fn open(
        groups: &Groups,
        seed: Seed<'_>,
        open_store: OpenStore,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> anyhow::Result<Handle> {
        let group = groups.open_from(GroupId::TABLES, Machine::new(open_store)?, seed).await?;
        let failure = watch::channel(None).0;
        let reading = Semaphore::new(1);
        let replica = Arc::new(Replica { group, clock, failure, reading });
        Ok(Handle { writer: Writer::start(replica.clone(), tasks), replica })
    }

    /// Runs a write on the leader. A call that was made before gets its first response. `bytes` is
    /// the request's size.
    #[boxed]
    pub async fn write(
        &self,
        attempt: Attempt,
        request: Arc<Request>,
        bytes: usize,
    ) -> Result<Response, ProposeError> {
        self.replica.leading_term()?;
        self.writer.write(attempt, request, bytes).await
    }

    /// Runs a read on the applied rows. It is linearizable once the replica has applied a read
    /// barrier.
    #[boxed]
    pub async fn read(&self, request: &Request) -> io::Result<Response> {
        let _turn = self.replica.reading.acquire().await;
        let now = self.replica.clock.now();
        self.replica.inspect(|machine| Ok(evaluate(request, machine.rows(), now)?.0))
    }

    /// The applied rows, in the form that [`offline::from_backup`] reads.
    #[boxed]
    pub async fn export(&self) -> io::Result<Bytes> {
        let _turn = self.replica.reading.acquire().await;
        self.replica.inspect(Machine::export)
    }

    /// The term in which this node leads with a majority.
    pub(crate) fn leading_term(&self) -> Result<u64, ProposeError> {
        self.replica.leading_term()
    }

    /// A working copy of the queues as this replica has applied them.
    pub(crate) fn queue_ledger(&self) -> tristream_queues::Ledger {
        blocking(|| {
            tristream_queues::Ledger::new(self.replica.group.inspect(|it| it.queues.clone()))
        })
    }

    /// Commits the changes of such a copy, if this node still leads in `term`.
    #[boxed]
    pub(crate) async fn commit_queues(
        &self,
        queues: tristream_queues::Batch,
        term: u64,
    ) -> Result<(), ProposeError> {
        writer::propose(
            &self.replica,
            batch::Batch { queues: Some(queues), ..Default::default() },
            term,
        )
        .await
    }

    /// The size of all keys and values.
    pub fn bytes(&self) -> u64 {
        blocking(|| self.replica.group.inspect(Machine::bytes))
    }

    /// A warning that names the largest table, if this node leads the tables and they are nearly
    /// full.
    pub(crate) fn space_warning(&self) -> Option<String> {
        let leads = self.watch_leader().borrow().ready_here;
        leads.then(|| self.replica.inspect(space::warning))?.ok()?
    }

    /// Waits until this replica has applied `index`. Returns `false` if the deadline passes first.
    #[boxed]
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> bool {
        let mut applied = self.replica.group.applied();
        let reached = applied.wait_for(|applied| *applied >= Some(index));
        matches!(timeout(deadline, reached).await, Ok(Ok(_)))
    }

    /// Purges the log up to its newest checkpoint.
    #[boxed]
    pub async fn purge(&self, deadline: Duration) -> io::Result<Option<u64>> {
        let group = &self.replica.group;
        if group.checkpointed() <= group.purged() {
            return Ok(None);
        }
        group.purge_trimmed(deadline).await
    }

    /// Whether this replica is still being moved here.
    pub fn is_learner(&self) -> bool {
        self.replica.group.is_learner()
    }

    /// Who leads the group.
    pub fn watch_leader(&self) -> watch::Receiver<Leadership> {
        self.replica.group.watch_leader()
    }

    /// Why this replica has stopped and must be opened again.
    pub fn stopped(&self) -> Option<String> {
        self.replica.failure.borrow().clone().or_else(|| self.replica.group.stopped())
    }
}

impl Replica {
    /// The term in which this node leads, if it has applied all earlier terms and is in contact
    /// with a majority.
    fn leading_term(&self) -> Result<u64, ProposeError> {
        let Leadership { leader, term, ready_here } = *self.group.watch_leader().borrow();
        if !ready_here {
            self.group.want_leader();
            return Err(ProposeError::NotLeader { leader });
        }
        let no_majority = || "the leader of the tables has lost contact with the majority".into();
        self.group
            .in_touch()
            .then_some(term)
            .ok_or_else(|| ProposeError::Unavailable(no_majority()))
    }

    /// Reads the machine. After a failure, the rows are not trusted again.
    fn inspect<T>(&self, look: impl FnOnce(&Machine) -> io::Result<T>) -> io::Result<T> {
        if let Some(why) = &*self.failure.borrow() {
            return Err(io::Error::other(why.clone()));
        }
        blocking(|| self.group.inspect(look)).inspect_err(|error| {
            self.failure.send_replace(Some(format!("cannot read the rows of the tables: {error}")));
        })
    }
}

/// Evaluates a request without changing `rows`. A bug in the evaluator fails only that request.
fn evaluate(request: &Request, rows: &dyn Rows, now: Timestamp) -> io::Result<(Response, Changes)> {
    let mut draft = Draft::new(rows);
    match catch_unwind(AssertUnwindSafe(|| request.run(&mut draft, now))) {
        Ok(response) => Ok((response?, draft.into_changes())),
        Err(_) => {
            tracing::error!("the evaluation of a call to the tables panicked");
            let why = "The request could not be evaluated, and had no effect.";
            Ok((Exception::internal().with_message(why).into(), Changes::new()))
        }
    }
}

/// Runs work that may wait for the disk, while another thread takes over this thread's tasks.
fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match runtime::Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
