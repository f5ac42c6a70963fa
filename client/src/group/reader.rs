//! Fills the buffer of a shard from a subscription.
//!
//! Invariants: dropping a future loses no record. A member has at most `Options::subscriptions_max`
//! subscriptions open; if it holds more shards, they take turns. Must not know the bounds of
//! batches.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};
use tristream_proto::domain::SequenceNumber;

use super::buffer::Buffer;
use super::holder::Shared;
use super::is_final;
use crate::error::Error;
use crate::subscription::Subscription;

/// How long a shard is read before another one takes its turn, if there are more than
/// `Options::subscriptions_max`.
const TURN: Duration = Duration::from_secs(1);
/// The pause after a node has refused the shard.
const PAUSE: Duration = Duration::from_millis(200);
/// Nodes refuse an expired shard until its lease is removed, so an error is reported only after
/// this many refusals in a row.
const REFUSALS_MAX: u32 = 100;

pub(super) struct Reader {
    subscription: Subscription,
    pub(super) buffer: Buffer,
    /// The last record that was skipped because it had expired, until the holder reports it to the
    /// cluster.
    pub(super) skipped: Option<SequenceNumber>,
    turn: Option<OwnedSemaphorePermit>,
    /// When this shard's turn ends. It is set when the first event of the turn arrives.
    turn_end: Option<Instant>,
    paused_until: Option<Instant>,
    refusals: u32,
    has_caught_up: bool,
}

impl Reader {
    pub(super) fn new(subscription: Subscription) -> Reader {
        let (buffer, turn, turn_end, paused_until, refusals) = Default::default();
        Reader {
            subscription,
            buffer,
            skipped: None,
            turn,
            turn_end,
            paused_until,
            refusals,
            has_caught_up: false,
        }
    }

    /// Reads until the next batch is full.
    pub(super) async fn fill(&mut self, shared: &Shared) -> Result<(), Error> {
        while !self.buffer.is_full(&shared.options) {
            self.read(shared).await?;
        }
        if shared.is_crowded.load(Ordering::Relaxed) {
            self.end_turn();
        }
        Ok(())
    }

    /// Reads at most one event. An error is final for the member.
    pub(super) async fn read(&mut self, shared: &Shared) -> Result<(), Error> {
        if let Some(time) = self.paused_until {
            sleep_until(time).await;
            self.paused_until = None;
        }
        if self.turn.is_none() {
            self.turn = shared.turns.clone().acquire_owned().await.ok();
        }

        let is_crowded = shared.is_crowded.load(Ordering::Relaxed);
        let turn_end = if is_crowded { self.turn_end } else { None };
        let event = tokio::select! {
            biased;
            () = at(turn_end) => Ok(None),
            event = self.subscription.next() => event,
        };

        let now = Instant::now();
        match event {
            Ok(Some(event)) => {
                self.refusals = 0;
                let gap = self.subscription.take_gap();
                self.skipped = gap.and_then(|gap| gap.last).or(self.skipped);
                shared.outlets.report_gap(gap);
                self.turn_end.get_or_insert(now + TURN);

                let catches_up = !self.has_caught_up && event.millis_behind == 0;
                self.buffer.add(event, now);
                // Any earlier, each event of a backlog would become a batch. Any later, a wrong
                // clock would shorten every window.
                if catches_up && let Some(clock) = shared.options.clock {
                    self.buffer.backdate(now, clock());
                }
                self.has_caught_up |= catches_up;
                return Ok(());
            }
            Ok(None) => {}
            Err(error) if error.is_denied() => return Err(error),
            Err(Error::Invalid(why)) => {
                self.refusals += 1;
                self.paused_until = Some(now + PAUSE);
                if self.refusals.is_multiple_of(REFUSALS_MAX) {
                    shared.outlets.report(Error::Unavailable(why));
                }
            }
            Err(error) if is_final(&error) => return Err(error),
            Err(error) => shared.outlets.report(error),
        }

        self.end_turn();
        Ok(())
    }

    pub(super) fn end_turn(&mut self) {
        self.subscription.park();
        self.turn = None;
        self.turn_end = None;
    }
}

/// Waits until this time, or forever.
pub(super) async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
