//! Takes the outcome of a record to its caller. The records of one put share a channel.
//!
//! Invariant: the caller of a put gets one outcome per record, all at once, when the last record
//! has its outcome or is dropped.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tristream_proto::domain::{HashKey, Record};

use super::tally::Pending;
use super::{Item, Outcome, dropped};

/// Where the outcome of one record goes.
pub(super) enum Reply {
    /// For `Producer::send`. The permit holds the record's space in the producer's buffer.
    Receipt(oneshot::Sender<Outcome>, Pending, Option<OwnedSemaphorePermit>),
    /// For the record at this index of a put.
    Part(Arc<Call>, usize),
}

/// One call of `put` or `put_batch`.
pub(super) struct Call {
    outcomes: Mutex<Vec<Option<Outcome>>>,
    caller: Option<oneshot::Sender<Vec<Outcome>>>,
    /// The put's space in the buffer of the shared producer. It is `None` if the put has requests
    /// of its own.
    room: Option<OwnedSemaphorePermit>,
}

impl Call {
    /// The items of a put, and the receiver of their outcomes.
    pub(super) fn items(
        records: Vec<Record>,
        keys: Vec<HashKey>,
        room: Option<OwnedSemaphorePermit>,
    ) -> (impl Iterator<Item = Item>, oneshot::Receiver<Vec<Outcome>>) {
        let (caller, receiver) = oneshot::channel();
        let outcomes = Mutex::new(vec![None; records.len()]);
        let call = Arc::new(Call { outcomes, caller: Some(caller), room });
        let item = move |(at, (key, record))| Item::new(key, record, Reply::Part(call.clone(), at));
        (keys.into_iter().zip(records).enumerate().map(item), receiver)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let outcomes = std::mem::take(self.outcomes.get_mut()).into_iter();
        if let Some(caller) = self.caller.take() {
            let _ = caller.send(outcomes.map(|it| it.unwrap_or_else(|| Err(dropped()))).collect());
        }
    }
}

impl Reply {
    pub(super) fn settle(self, outcome: Outcome) {
        match self {
            Reply::Receipt(receipt, pending, _room) => {
                pending.settle(&outcome);
                let _ = receipt.send(outcome);
            }
            Reply::Part(call, at) => call.outcomes.lock()[at] = Some(outcome),
        }
    }

    /// Whether the caller of a put has dropped its future. Dropping a receipt cancels nothing.
    pub(super) fn is_cancelled(&self) -> bool {
        matches!(self, Reply::Part(call, _) if call.caller.as_ref().is_some_and(|it| it.is_closed()))
    }

    pub(super) fn is_of_same_small_put(&self, other: &Reply) -> bool {
        match (self, other) {
            (Reply::Part(one, _), Reply::Part(other, _)) => {
                one.room.is_some() && Arc::ptr_eq(one, other)
            }
            _ => false,
        }
    }
}
