//! `Producer`: stores many records. It batches them by shard, keeps one request per shard in
//! flight, and limits the bytes of unacknowledged records.
//!
//! A `Producer` runs a `Driver` in a task of its own; `put_to` runs one in the caller's task until
//! all records have their outcomes.
//!
//! Invariant: records of a key are stored in the order in which they were given, also through
//! splits and merges. Each record gets its origin (the ID by which a shard detects duplicates)
//! before it is first sent, and keeps it. If a record fails, the later ones are still stored.

mod driver;
mod pacing;
mod reply;
mod tally;

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tristream_proto::domain::{Effect, HashKey, Record, SequenceNumber, limits};

use crate::client::Client;
use crate::error::Error;
use crate::lanes::Keyed;
use crate::map_cache::StreamDescription;
use driver::Driver;
use reply::{Call, Reply};
use tally::Tally;

/// The capacity of the channel to the driver. A semaphore limits the bytes in it.
const HAND_OVER_MAX: usize = 1024;

type Outcome = Result<SequenceNumber, Error>;

/// Writes many records to one stream, in order for each partition key.
///
/// It batches the records by shard, and retries through failovers, splits and merges. A record that
/// fails does not stop the later ones. End with [`finish`](Self::finish): dropping a producer
/// discards its unsent records, and logs a warning through `tracing`.
///
/// ```no_run
/// # use tristream_client::*;
/// # async fn example(client: Client, stream: StreamName)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// let producer = client.producer(&stream).await?;
/// for order in 0..1000 {
///     producer.send(Record::new("alice", format!("order {order}"))?).await;
/// }
/// // Await a receipt only if you need the outcome of that record.
/// let receipt = producer.send(Record::new("bob", "order 1000")?).await;
/// println!("stored as {}", receipt.await?);
/// producer.finish().await?;
/// # Ok(()) }
/// ```
pub struct Producer {
    sender: mpsc::Sender<Vec<Item>>,
    room: Arc<Semaphore>,
    room_bytes: usize,
    tally: Tally,
    driver: JoinSet<()>,
}

/// Await it for the sequence number or the error of a record. Dropping it does not cancel the
/// record.
pub struct Receipt(oneshot::Receiver<Outcome>);

impl Receipt {
    /// Waits until the record is durable or has failed.
    pub async fn outcome(self) -> Outcome {
        self.0.await.unwrap_or_else(|_| Err(dropped()))
    }
}

impl IntoFuture for Receipt {
    type Output = Outcome;
    type IntoFuture = BoxFuture<'static, Outcome>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.outcome())
    }
}

fn dropped() -> Error {
    Error::Unknown("the producer was dropped before the response arrived".to_owned())
}

impl Producer {
    pub(crate) fn start(client: Client, stream: Arc<StreamDescription>) -> Producer {
        let room_bytes = client.options().waiting_bytes_max.clamp(1, Semaphore::MAX_PERMITS >> 1);
        let room_bytes = room_bytes.min(u32::MAX as usize);
        let (sender, input) = mpsc::channel(HAND_OVER_MAX);
        let tally = Tally::new(stream.name.clone());
        let mut driver = JoinSet::new();
        driver.spawn(Driver::new(client, stream).run(Some(input)));
        let room = Arc::new(Semaphore::new(room_bytes));
        Producer { sender, room, room_bytes, tally, driver }
    }

    /// Stores the records of a small put (see `small_puts`) by the deadline `until`, with one
    /// request per shard. Dropping the future cancels the unsent records. Returns `None` if the
    /// buffer stayed full until the deadline.
    pub(crate) async fn put_until(
        &self,
        records: Vec<Record>,
        keys: Vec<HashKey>,
        until: Instant,
    ) -> Option<Vec<Outcome>> {
        let room = timeout_at(until, self.room_for(&records)).await.ok()?;
        let (items, outcomes) = Call::items(records, keys, room);
        let items = items.map(|item| Item { until: Some(until), ..item }).collect();
        let _ = self.sender.send(items).await;
        outcomes.await.ok()
    }

    /// Queues a record, and returns a receipt for its outcome. It waits only while the buffer is
    /// full or a flush is in progress. Records that one task sends keep their order for each
    /// partition key.
    pub async fn send(&self, record: Record) -> Receipt {
        let (reply, receipt) = oneshot::channel();
        let room = self.room_for(std::slice::from_ref(&record)).await;
        // Count the record as pending only after this last await, because the caller may cancel the
        // future there.
        let slot = self.sender.reserve().await;
        let reply = Reply::Receipt(reply, self.tally.add(), room);
        let item = Item::new(record.hash_key(), record, reply);
        // If the driver's runtime has shut down, both the receipt and `flush` report the dropped
        // item.
        if let Ok(slot) = slot {
            slot.send(vec![item]);
        }
        Receipt(receipt)
    }

    async fn room_for(&self, records: &[Record]) -> Option<OwnedSemaphorePermit> {
        let bytes = records.iter().map(cost).sum::<usize>().min(self.room_bytes);
        self.room.clone().acquire_many_owned(bytes as u32).await.ok()
    }

    /// Waits until every record sent so far is stored or has failed. Calls of [`send`](Self::send)
    /// wait meanwhile.
    ///
    /// # Errors
    /// The error of the first record that has ever failed in this producer, so `Ok` always means
    /// that all its records are stored. The receipts tell which records failed.
    pub async fn flush(&self) -> Result<(), Error> {
        // Each record holds permits until it has its outcome, so acquiring all permits waits for
        // all records.
        let _all_room = self.room.acquire_many(self.room_bytes as u32).await;
        self.tally.result()
    }

    /// Waits for all records like [`flush`](Self::flush), with the same result, and ends the
    /// producer.
    pub async fn finish(self) -> Result<(), Error> {
        let result = self.flush().await;
        self.close().await;
        result
    }

    /// Like [`finish`](Self::finish), but only the receipts report failures.
    pub async fn close(mut self) {
        drop(self.sender);
        while self.driver.join_next().await.is_some() {}
    }
}

/// Stores `records` and returns their outcomes in the same order.
pub(crate) async fn put_to(
    client: &Client,
    stream: Arc<StreamDescription>,
    records: Vec<Record>,
    keys: Vec<HashKey>,
) -> Vec<Outcome> {
    let mut driver = Driver::new(client.clone(), stream);
    let (items, outcomes) = Call::items(records, keys, None);
    items.for_each(|item| driver.push(item));
    driver.run(None).await;
    outcomes.await.unwrap_or_default()
}

/// An upper bound on the size of a record in a request, in bytes.
pub(crate) fn cost(record: &Record) -> usize {
    record.bytes() + limits::RECORD_OVERHEAD_BYTES_MAX
}

/// A record that is waiting for its outcome.
struct Item {
    record: Record,
    key: HashKey,
    /// Its deadline, which is set when it is first sent.
    until: Option<Instant>,
    /// An attempt to store it had an unknown outcome.
    doubtful: bool,
    /// The maximum number of records in its request. It is halved whenever a request is refused as
    /// invalid, to isolate the invalid record.
    company_max: usize,
    reply: Reply,
}

impl Item {
    fn new(key: HashKey, record: Record, reply: Reply) -> Item {
        Item { record, key, until: None, doubtful: false, company_max: usize::MAX, reply }
    }

    fn is_late(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Reports an error as the outcome: `Error::Unknown` if an earlier attempt may have stored the
    /// record.
    fn fail(self, error: &Error) {
        let error = match error.effect() {
            Effect::None if self.doubtful => Error::Unknown(format!(
                "an earlier attempt got no response, and the last attempt failed: {error}"
            )),
            _ => error.clone(),
        };
        self.reply.settle(Err(error));
    }
}

impl Keyed for Item {
    fn hash_key(&self) -> HashKey {
        self.key
    }

    fn bytes(&self) -> usize {
        cost(&self.record)
    }

    fn company_max(&self) -> usize {
        self.company_max
    }

    /// The records of a small put for one shard stay in one request. Otherwise one record could
    /// fail while a later one with the same key is stored.
    fn belongs_with(&self, next: &Item) -> bool {
        self.reply.is_of_same_small_put(&next.reply)
    }
}
