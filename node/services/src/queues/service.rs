//! What any node does for the users of queues: it holds long polls, and issues and checks receipt
//! handles.
//!
//! Invariant: only a handle that this queue has issued reaches the leader. Must not know where the
//! leader is.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tristream_proto::domain::{StoredRecord, Timestamp};
use tristream_queues::{Action, Counts, Handle, HandleKey, record_id};
use tristream_router::Error;
use tristream_router::Route;
use tristream_state::metadata::Queue;

use super::calls::{Call, Delivered, Entry, Reply};
use super::{POLL_TIME, Receive, Received, Term};

/// Half of the calls that one node may have open at another, so that receives cannot hold up
/// anything else.
const RECEIVES_MAX: usize = 2_048;

const FOREIGN: &str = "The receipt handle was not issued by this queue. Nothing was changed.";
const OTHER_KIND: &str = "The receipt handles of dead letters work only with the dead-letter operations, and other handles \
    only with the other operations. Nothing was changed.";
const STALE: &str = "The receipt handle is out of date: the record was received again, acknowledged or restored, became a \
    dead letter, or expired. Nothing was changed.";

/// What the queues need of the cluster: `Queues` provides it, and a fake in tests.
pub(super) trait Cluster: Sync {
    /// Runs a call at the leader. Returns its reply, and where the leader was.
    fn call_leader(&self, call: Call)
    -> impl Future<Output = Result<(Reply, Route), Error>> + Send;

    /// Waits until the budget for responses has room for these records, which then count against
    /// it.
    fn count_against_budget(
        &self,
        records: Vec<StoredRecord>,
    ) -> impl Future<Output = Result<Vec<StoredRecord>, Error>> + Send;

    /// The key that signs the receipt handles of a queue.
    fn handle_key(&self, queue: &Queue) -> HandleKey;
}

/// What a node keeps for queues.
pub(crate) struct Service {
    /// Limits the number of receives that wait at this node.
    receives: Semaphore,
    /// Present while this node leads.
    term: Mutex<Weak<Term>>,
}

impl Default for Service {
    fn default() -> Service {
        Service { receives: Semaphore::new(RECEIVES_MAX), term: Mutex::default() }
    }
}

impl Service {
    /// Directs calls to a term that this node has begun to lead.
    pub(super) fn begin_term(&self, term: &Arc<Term>) {
        *self.term.lock() = Arc::downgrade(term);
    }

    /// The term with this number, if it has begun and not ended.
    pub(super) fn current_term(&self, number: u64) -> Option<Arc<Term>> {
        self.term.lock().upgrade().filter(|term| term.is_current(number))
    }

    /// Polls the leader until it delivers records or the wait is over.
    pub(super) async fn receive(
        &self,
        cluster: &impl Cluster,
        queue: &Queue,
        receive: Receive,
    ) -> Result<Vec<Received>, Error> {
        let Ok(_waiting) = self.receives.try_acquire() else {
            let why = format!("{RECEIVES_MAX} receives are waiting at this node");
            return Err(Error::Throttled(why));
        };

        let Receive { is_dead, limit, wait, visibility_seconds } = receive;
        let until = Instant::now() + wait;
        let (delivered, route) = loop {
            // No delivery begins while other responses wait for memory.
            cluster.count_against_budget(Vec::new()).await?;

            let left = until.saturating_duration_since(Instant::now());
            let call = Call {
                queue: Some(queue.id),
                is_dead,
                limit,
                wait_ms: left.min(POLL_TIME).as_millis() as u32,
                visibility_seconds,
                ..Call::default()
            };
            let (reply, route) = cluster.call_leader(call).await?;

            let was_last_poll = left <= POLL_TIME;
            if !reply.delivered.is_empty() || reply.is_final() || was_last_poll {
                break (reply.checked(queue)?.delivered, route);
            }
        };

        // Forwarded records do not count against this node's budget yet.
        let mut records = delivered.iter().map(Delivered::record).collect::<Result<_, _>>()?;
        if route != Route::Here {
            records = cluster.count_against_budget(records).await?;
        }

        let key = cluster.handle_key(queue);
        let received = delivered.into_iter().zip(records).map(|(it, record)| Received {
            handle: key.seal(Handle { place: it.place, token: it.delivery.token, is_dead }),
            id: record_id(queue.incarnation, record.sequence_number),
            record,
            first_received: Timestamp(it.delivery.first_ms),
            count: it.delivery.count,
        });
        Ok(received.collect())
    }

    /// Sends the valid receipt handles to the leader. Returns, for each handle, why it was refused.
    pub(super) async fn settle(
        cluster: &impl Cluster,
        queue: &Queue,
        is_dead: bool,
        entries: &[(&str, Action)],
    ) -> Result<Vec<Result<(), &'static str>>, Error> {
        let key = cluster.handle_key(queue);
        let opened = Vec::from_iter(entries.iter().map(|(text, action)| match key.open(text) {
            None => Err(FOREIGN),
            Some(handle) if handle.is_dead != is_dead => Err(OTHER_KIND),
            Some(handle) => Ok(Entry::new(handle, *action)),
        }));

        // The leader would take a call without entries for a receive.
        let valid = Vec::from_iter(opened.iter().flatten().copied());
        let accepted = if valid.is_empty() {
            Vec::new()
        } else {
            let call = Call { queue: Some(queue.id), entries: valid, ..Call::default() };
            let (reply, _) = cluster.call_leader(call).await?;
            reply.checked(queue)?.accepted
        };

        // The leader has judged only the valid handles, in their order.
        let mut accepted = accepted.into_iter();
        let outcomes = opened.into_iter().map(|entry| {
            entry?;
            if accepted.next() == Some(true) { Ok(()) } else { Err(STALE) }
        });
        Ok(outcomes.collect())
    }

    /// The counts of all started queues, by their IDs.
    pub(super) async fn counts(cluster: &impl Cluster) -> Result<BTreeMap<u64, Counts>, Error> {
        let (reply, _) = cluster.call_leader(Call::default()).await?;
        Ok(reply.counts)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tristream_proto::domain::NodeId;
    use tristream_queues::Place;
    use tristream_state::metadata::{Command, Settings, StreamMode, View, apply};

    use super::*;

    /// A leader that has no records, and accepts the handles whose token is 1.
    #[derive(Default)]
    struct EmptyLeader {
        waits_ms: Mutex<Vec<u32>>,
    }

    impl Cluster for EmptyLeader {
        async fn call_leader(&self, call: Call) -> Result<(Reply, Route), Error> {
            self.waits_ms.lock().push(call.wait_ms);
            tokio::time::advance(call.wait()).await;
            let accepted = call.entries.iter().map(|entry| entry.handle.token == 1).collect();
            Ok((Reply { accepted, ..Reply::default() }, Route::Here))
        }

        async fn count_against_budget(
            &self,
            records: Vec<StoredRecord>,
        ) -> Result<Vec<StoredRecord>, Error> {
            Ok(records)
        }

        fn handle_key(&self, queue: &Queue) -> HandleKey {
            HandleKey::new("cluster", queue.secret)
        }
    }

    fn queue() -> Queue {
        let create = Command::CreateStream {
            name: "orders".parse().unwrap(),
            shard_count: 1,
            mode: StreamMode::Provisioned,
            now: Timestamp(1),
            record_bytes_max: 1 << 20,
            tags: BTreeMap::new(),
            nodes: vec![NodeId(1)],
            settings: Settings::default(),
        };
        let view = apply(&View::default(), &create).0.unwrap();
        Queue::new("work", view.streams.values().next().unwrap())
    }

    fn long_poll(wait: Duration) -> Receive {
        Receive { is_dead: false, limit: 10, wait, visibility_seconds: None }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_poll_is_reissued_each_second_until_its_wait_is_over() {
        let leader = EmptyLeader::default();
        let receive = long_poll(Duration::from_millis(2_500));

        let received = Service::default().receive(&leader, &queue(), receive).await.unwrap();

        assert!(received.is_empty());
        assert_eq!(*leader.waits_ms.lock(), [1_000, 1_000, 500]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receive_beyond_the_limit_is_throttled_until_another_one_ends() {
        let leader = EmptyLeader::default();
        let queues = Service::default();
        let receive = long_poll(Duration::ZERO);

        let others = queues.receives.try_acquire_many(RECEIVES_MAX as u32).unwrap();
        let refused = queues.receive(&leader, &queue(), receive).await;
        assert!(matches!(refused, Err(Error::Throttled(_))), "{refused:?}");
        assert!(leader.waits_ms.lock().is_empty(), "the leader is not asked");

        drop(others);
        assert!(queues.receive(&leader, &queue(), receive).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn each_receipt_handle_gets_its_own_outcome() {
        let leader = EmptyLeader::default();
        let queue = queue();
        let key = leader.handle_key(&queue);
        let place = Place { shard: 0, counter: 5 };
        let seal = |token, is_dead| key.seal(Handle { place, token, is_dead });
        let handles = ["forged".to_owned(), seal(1, false), seal(1, true), seal(2, false)];
        let entries = Vec::from_iter(handles.iter().map(|it| (it.as_str(), Action::Acknowledge)));

        let outcomes = Service::settle(&leader, &queue, false, &entries).await.unwrap();

        assert_eq!(outcomes, [Err(FOREIGN), Ok(()), Err(OTHER_KIND), Err(STALE)]);
    }
}
