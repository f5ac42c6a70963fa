//! Creates queues, and carries their calls to the leader of the tables' group, which holds their delivery state.
//!
//! Invariant: a response is sent only after its changes are committed. Must not know HTTP.
//!
//! ```text
//!  any node: handles, retries --> calls --> term: the ledger, one batch at a time --> the tables' group
//!                                            ^            ^
//!                        supply: reads ahead-'            '-upkeep: starts, expiry, metrics
//! ```

mod calls;
mod supply;
mod term;
mod upkeep;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, StoredRecord, Timestamp};
use tristream_queues::{Action, Counts, Handle, HandleKey, record_id};
use tristream_raft::ProposeError;
use tristream_state::metadata::{Command, Queue, QueueChange, Stream};
use tristream_state::shard::{Page, PageSize};
use tristream_state::table_group::CallId;

use crate::router::routing::leader_search::{Route, Search};
use crate::router::routing::retry::{AttemptError, at_leader};
use crate::router::tables::QUEUES_OPERATION;
use crate::router::{Error, Router};
use calls::{Call, Entry, Reply};
use term::Term;

/// Half of the calls that one node may have open at another, so that receives cannot hold up anything else.
const RECEIVES_MAX: usize = 2_048;
/// A long poll is reissued after this time, so that it notices a new leader.
const POLL_TIME: Duration = Duration::from_secs(1);
/// The deadline of one attempt, without its wait.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
/// How long a call looks for a leader.
const CALL_TIME: Duration = Duration::from_secs(8);

const FOREIGN: &str = "The receipt handle was not issued by this queue. Nothing was changed.";
const OTHER_KIND: &str = "The receipt handles of dead letters work only with the dead-letter operations, and other handles \
    only with the other operations. Nothing was changed.";
const STALE: &str = "The receipt handle is out of date: the record was received again, acknowledged or restored, became a \
    dead letter, or expired. Nothing was changed.";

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

/// What a node keeps for queues.
pub(super) struct Queues {
    receives: Semaphore,
    /// Present while this node leads.
    term: Mutex<std::sync::Weak<Term>>,
}

impl Default for Queues {
    fn default() -> Queues {
        Queues { receives: Semaphore::new(RECEIVES_MAX), term: Mutex::default() }
    }
}

impl Router {
    /// Looks up a queue by its ID. Returns `None` only after a quorum has confirmed that it does not exist.
    #[boxed]
    pub async fn queue(&self, id: u64) -> Result<Option<Arc<Queue>>, Error> {
        match self.view().queues.get(&id) {
            Some(queue) => Ok(Some(queue.clone())),
            None => Ok(self.confirmed_view().await?.queues.get(&id).cloned()),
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
        let random = || self.inner.entropy.u64();
        (queue.id, queue.secret, queue.created) = (random(), [random(), random()], self.now());
        (queue.stream, queue.incarnation) = (stream.name.clone(), stream.incarnation);
        self.create_tables(Instant::now() + deadline).await?;
        self.change_queue(&queue, QueueChange::Create(Arc::new(queue.clone())), deadline).await?;
        let mut views = self.watch_view();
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
        self.change(Command::ChangeQueue { id: queue.id, change }, queue.stream.clone(), deadline)
            .await
    }

    /// Delivers records as soon as there are any. If a response is lost, its records are redelivered after their
    /// visibility timeout.
    #[boxed]
    pub async fn receive(&self, queue: &Queue, receive: Receive) -> Result<Vec<Received>, Error> {
        let busy =
            |_| Error::Throttled(format!("{RECEIVES_MAX} receives are waiting at this node"));
        let _waiting = self.inner.queues.receives.try_acquire().map_err(busy)?;
        let Receive { is_dead, limit, wait, visibility_seconds } = receive;
        let until = Instant::now() + wait;
        let (delivered, was_forwarded) = loop {
            // No delivery begins while other responses wait for memory.
            self.count_against_budget(Vec::new()).await?;
            let wait = until.saturating_duration_since(Instant::now());
            let wait_ms = wait.min(POLL_TIME).as_millis() as u32;
            let call = Call {
                queue: Some(queue.id),
                is_dead,
                limit,
                wait_ms,
                visibility_seconds,
                ..Call::default()
            };
            let (reply, route) = self.call_queues(call).await?;
            if !reply.delivered.is_empty() || reply.is_final() || wait <= POLL_TIME {
                break (reply.checked(queue)?.delivered, route != Route::Here);
            }
        };
        let mut records =
            delivered.iter().map(calls::Delivered::record).collect::<Result<_, _>>()?;
        if was_forwarded {
            records = self.count_against_budget(records).await?;
        }
        let key = self.handle_key(queue);
        let received = |(it, record): (calls::Delivered, StoredRecord)| Received {
            handle: key.seal(Handle { place: it.place, token: it.delivery.token, is_dead }),
            id: record_id(queue.incarnation, record.sequence_number),
            record,
            first_received: Timestamp(it.delivery.first_ms),
            count: it.delivery.count,
        };
        Ok(delivered.into_iter().zip(records).map(received).collect())
    }

    /// Acts on received records. Returns, for each receipt handle, why it was refused.
    #[boxed]
    pub async fn settle(
        &self,
        queue: &Queue,
        is_dead: bool,
        entries: &[(&str, Action)],
    ) -> Result<Vec<Result<(), &'static str>>, Error> {
        let key = self.handle_key(queue);
        let open = |(text, action): &(&str, Action)| match key.open(text) {
            None => Err(FOREIGN),
            Some(handle) if handle.is_dead != is_dead => Err(OTHER_KIND),
            Some(handle) => Ok(Entry::new(handle, *action)),
        };
        let opened = Vec::from_iter(entries.iter().map(open));
        let entries = Vec::from_iter(opened.iter().flatten().copied());
        let mut accepted = Vec::new().into_iter();
        if !entries.is_empty() {
            let (reply, _) = self
                .call_queues(Call { queue: Some(queue.id), entries, ..Call::default() })
                .await?;
            accepted = reply.checked(queue)?.accepted.into_iter();
        }
        let mut judge = |_| if accepted.next() == Some(true) { Ok(()) } else { Err(STALE) };
        Ok(opened.into_iter().map(|entry| entry.and_then(&mut judge)).collect())
    }

    /// The counts of all started queues, by their IDs.
    #[boxed]
    pub async fn queue_counts(&self) -> Result<BTreeMap<u64, Counts>, Error> {
        if self.view().queues.is_empty() {
            return Ok(BTreeMap::new());
        }
        Ok(self.call_queues(Call::default()).await?.0.counts)
    }

    fn handle_key(&self, queue: &Queue) -> HandleKey {
        HandleKey::new(&self.members().cluster, queue.secret)
    }

    /// Waits until the budget for responses has room for these records, which then count against it.
    async fn count_against_budget(
        &self,
        records: Vec<StoredRecord>,
    ) -> Result<Vec<StoredRecord>, Error> {
        let size = PageSize { count_max: 0, bytes_max: 0, may_shrink: false };
        let page = move |_, _| {
            ready(Ok::<_, Error>((Page { records: records.clone(), ..Page::default() }, ())))
        };
        Ok(self.inner.shards.fetch(size, true, page).await?.0.records)
    }

    #[boxed]
    async fn call_queues(&self, call: Call) -> Result<(Reply, Route), Error> {
        let (call, in_doubt) =
            (&Call { view: self.view().applied, ..call }, &AtomicBool::new(false));
        let attempt = |route, _| -> BoxFuture<'_, Result<(Reply, Route), AttemptError>> {
            Box::pin(async move {
                match self.attempt_queues(call, route).await {
                    Err(AttemptError::Final(Error::Unknown(why))) if call.is_repeatable() => {
                        in_doubt.store(true, Ordering::Relaxed);
                        Err(AttemptError::RetryInDoubt(why))
                    }
                    result => Ok((result?, route)),
                }
            })
        };
        let (search, leader) = (Search::new(self.inner.me, &self.tables_replicas()), || {
            self.leader_of(GroupId::TABLES)
        });
        let result =
            at_leader(search, leader, Instant::now() + CALL_TIME, &*self.inner.entropy, attempt)
                .await;
        let result = result.map_err(|error| match error {
            Error::Unavailable(why) if in_doubt.load(Ordering::Relaxed) => Error::Unknown(why),
            other => other,
        });
        result.map_err(|error| self.explained_in(GroupId::TABLES, error, "changed"))
    }

    async fn attempt_queues(&self, call: &Call, route: Route) -> Result<Reply, AttemptError> {
        let time = ATTEMPT_TIME + call.wait();
        let Route::There(node) = route else { return Ok(self.call_queues_here(call, time).await?) };
        let (account, region) = Default::default();
        let (operation, body) = (QUEUES_OPERATION.to_owned(), call.encode_to_vec().into());
        let call = tristream_tables::Call { account, region, operation, body, is_internal: true };
        let response = self.inner.forward.call_tables(node, &call, CallId([0; 16]), time).await?;
        Reply::decode(response.body)
            .map_err(|error| AttemptError::Final(Error::Unknown(error.to_string())))
    }

    /// Runs a call that another node has forwarded.
    pub(super) async fn call_queues_for_peer(
        &self,
        call: Bytes,
        time: Duration,
    ) -> Result<Bytes, ProposeError> {
        let call =
            Call::decode(call).map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        Ok(self.call_queues_here(&call, time).await?.encode_to_vec().into())
    }

    #[boxed]
    async fn call_queues_here(&self, call: &Call, time: Duration) -> Result<Reply, ProposeError> {
        let number = self.open_tables()?.leading_term()?;
        let term = self.inner.queues.term.lock().upgrade().filter(|term| term.is_current(number));
        let term =
            term.ok_or_else(|| ProposeError::Unavailable("the queues are starting".to_owned()))?;
        if self.view().applied < call.view
            && !self.inner.metadata.wait_applied(call.view, POLL_TIME).await
        {
            return Err(ProposeError::Unavailable(
                "the metadata of the queues' leader is lagging".to_owned(),
            ));
        }
        let late = |_| Err(ProposeError::Unknown("no quorum responded in time".to_owned()));
        timeout(time, term.serve(call)).await.unwrap_or_else(late)
    }
}
