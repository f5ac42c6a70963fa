//! The queue of a shard's *steps*: requests to seal it or to give it what it inherits from its
//! parents, both during a reshard (a split or merge), and requests to propose a fence (see `keys`).
//!
//! Pure. Invariant: a step leaves the queue once, either into an entry or with an answer that it
//! had no effect. Must not know Raft.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::shard::AppendError;
use crate::shard::machine::Outcome;

/// How many steps may wait at one shard: a shard has one reshard at a time, which may repeat its
/// steps.
const WAITING_STEPS_MAX: usize = 16;

pub(super) type StepReply = oneshot::Sender<Result<Outcome, AppendError>>;

/// A step of a reshard, or a fence, that becomes an entry of the shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Seal the shard.
    Seal,
    /// Propose this inherit command.
    Inherit(Bytes),
    /// Propose this fence (see `keys`). It goes through the appender so that it follows, in the
    /// log, every batch that was encrypted with an older key.
    Fence(Bytes),
}

/// A step whose caller waits.
#[derive(Debug)]
pub(super) struct WaitingStep {
    id: u64,
    pub(super) step: Step,
    /// After this time, the step must not be proposed.
    pub(super) deadline: Instant,
    pub(super) reply: StepReply,
}

/// The waiting steps of one shard.
#[derive(Debug, Default)]
pub(super) struct Steps {
    waiting: VecDeque<WaitingStep>,
    next_id: u64,
    closed: bool,
}

impl Steps {
    /// Queues a step and returns its id.
    pub(super) fn admit(
        &mut self,
        step: Step,
        deadline: Instant,
        reply: StepReply,
    ) -> Result<u64, AppendError> {
        if self.closed {
            return Err(AppendError::Unavailable("the shard is closing".to_owned()));
        }
        if self.waiting.len() >= WAITING_STEPS_MAX {
            let why = format!("{WAITING_STEPS_MAX} steps are already waiting at this shard");
            return Err(AppendError::Unavailable(why));
        }
        let id = self.next_id;
        self.next_id += 1;
        self.waiting.push_back(WaitingStep { id, step, deadline, reply });
        Ok(id)
    }

    /// Removes a step. Returns whether it was still waiting, in which case it had no effect.
    pub(super) fn withdraw(&mut self, id: u64) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|step| step.id != id);
        self.waiting.len() < before
    }

    /// Removes and returns the next step. Its deadline may have passed.
    pub(super) fn next(&mut self) -> Option<WaitingStep> {
        self.waiting.pop_front()
    }

    /// Removes and returns all waiting steps, so that the caller answers them.
    pub(super) fn drain(&mut self) -> Vec<WaitingStep> {
        self.waiting.drain(..).collect()
    }

    /// Refuses all further steps, and drains the queue.
    pub(super) fn close(&mut self) -> Vec<WaitingStep> {
        self.closed = true;
        self.drain()
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}
