//! The situations in which applications make their mistakes, each brought about on purpose.
//!
//! Each waits for the programs' lines. Its limit applies where a correct program may never write
//! the line, as with an SDK that retries forever. The checker decides what was tested.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::Instant;
use tristream_cli::when;
use tristream_faults::script::{Event, Target};
use tristream_faults::{Fault, Kind};

use super::program::Program;
use super::stage::{Stage, Stop};
use super::tally::Tally;
use crate::plan::fault::Action;

/// The records that meet a fault.
pub(super) const SOME: u64 = 30;
/// A consumer is held back until so many records wait, but not until it loses a KCL lease.
const BACKLOG: u64 = 60;
const HOLD_MAX: Duration = Duration::from_millis(2_500);
/// An SDK gives up on a call within this time.
const RETRIES_MAX: Duration = Duration::from_secs(30);
/// A consumer that has not called GetRecords for this long does not poll.
const POLL_MAX: Duration = Duration::from_secs(10);
pub(super) const HITS_PAUSE: Duration = Duration::from_millis(50);
const FAILOVER: Duration = Duration::from_secs(3);
/// A consumer is killed after so many records of a backlog.
const BEFORE_KILL: u64 = 5;
/// A producer that has gone on for so many records has given up the earlier ones.
const GIVEN_UP_AFTER: u64 = 150;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Provocation {
    PartialFailures,
    Throttling,
    LostResponses,
    ExpiredIterators,
    Split,
    Merge,
    Failover,
    Kill,
}

/// All of them, in the order of this seed. A kill has one moment only, so there are several.
fn order(seed: u64) -> Vec<Provocation> {
    use Provocation::*;

    let mut all = vec![PartialFailures, Throttling, LostResponses, ExpiredIterators, Failover];
    all.extend([Split, Merge, Kill, Kill, Kill]);
    all.shuffle(&mut SmallRng::seed_from_u64(seed));
    all
}

impl Stage<'_> {
    /// Starts the programs, and returns when the last provocation is over.
    pub(super) async fn provoke_all(&mut self) -> Result<(), Stop> {
        self.begin().await?;

        for provocation in order(self.run.seed) {
            self.run.progress.begin("waiting for the producer");
            match provocation {
                Provocation::PartialFailures => self.put_through(Kind::PartialPut, 1.0).await?,
                Provocation::Throttling => {
                    // An SDK's retries let concurrent calls overtake each other.
                    self.put_through(Kind::Throttle, 0.25).await?;
                    self.fail_a_put(Kind::Throttle).await?;
                }
                Provocation::LostResponses => self.fail_a_put(Kind::LostResponse).await?,
                Provocation::ExpiredIterators => self.expire_iterators().await?,
                Provocation::Split => Box::pin(self.reshard(Action::Split)).await?,
                Provocation::Merge => Box::pin(self.reshard(Action::Merge)).await?,
                Provocation::Failover => Box::pin(self.fail_over()).await?,
                Provocation::Kill => self.kill_consumer().await?,
            }

            self.faults.heal().await;
            self.produce(SOME / 3).await?;
            self.catch_up().await?;
        }
        self.wait_for_parents().await?;
        self.calm_down().await
    }

    async fn begin(&mut self) -> Result<(), Stop> {
        self.run.say("waiting for the first records");
        self.run.progress.begin("waiting for the producer's first records");
        self.producer.iter_mut().try_for_each(Program::start)?;
        self.produce(SOME).await?;
        self.journal.check()?;

        self.consumers.iter_mut().try_for_each(Program::start)?;
        self.catch_up().await?;
        Ok(self.journal.check()?)
    }

    async fn put_through(&mut self, kind: Kind, share: f64) -> Result<(), Stop> {
        self.faults.inject(kind, share).await?;
        self.produce(SOME).await
    }

    /// Fails all attempts, until the SDK gives up and the program must decide.
    async fn fail_a_put(&mut self, kind: Kind) -> Result<(), Stop> {
        self.faults.inject(kind, 1.0).await?;
        self.look()?;

        let before = self.tally().failures;
        self.within(RETRIES_MAX, |tally| tally.failures > before).await.map(drop)
    }

    /// Records arrive while the consumer needs a new iterator.
    async fn expire_iterators(&mut self) -> Result<(), Stop> {
        if !self.has_consumer() {
            return Ok(());
        }
        self.faults.inject(Kind::ExpiredIterator, 1.0).await?;
        self.produce(SOME).await?;
        self.producer.iter().for_each(Program::pause);

        self.run.progress.begin("waiting for the consumer's next GetRecords");
        let before = self.faults.hits().await;
        let end = Instant::now() + POLL_MAX;
        let mut hits = before;
        while hits == before && Instant::now() < end {
            self.within(HITS_PAUSE, |_| false).await?;
            hits = self.faults.hits().await;
        }

        self.interventions.expired_ms = (hits > 0).then(|| when::now().0);
        Ok(())
    }

    async fn fail_over(&mut self) -> Result<(), Stop> {
        let kill = Event::inject(Fault::new(Kind::Kill), vec![(Target::Leader, FAILOVER)]);
        self.run.progress.begin("waiting for the node to return");
        self.run.inject(&kill).await?;
        self.run.cluster.wait_whole(None).await?;
        Ok(())
    }

    /// Kills a consumer in the middle of a backlog, at once if its checkpoint is ahead of its work.
    async fn kill_consumer(&mut self) -> Result<(), Stop> {
        if self.consumers.is_empty() {
            return Ok(());
        }
        self.hold_consumers().await?;
        self.consumers.iter().for_each(Program::resume);

        let goal = self.tally().processed + BEFORE_KILL;
        let is_due = |tally: &Tally| tally.processed >= goal || tally.is_saved_ahead;
        self.within(RETRIES_MAX, is_due).await?;

        let worker = self.tally().last_worker.saturating_sub(1);
        Ok(self.restart_consumer(worker)?)
    }

    /// Lets a backlog grow. The caller resumes the consumers, and heals the fault.
    pub(super) async fn hold_consumers(&mut self) -> Result<(), Stop> {
        if self.producer.is_none() {
            self.faults.inject(Kind::ExpiredIterator, 1.0).await?;
        }
        self.consumers.iter().for_each(Program::pause);
        self.put_up_to(BACKLOG).await
    }

    /// Waits for so many records, or for fewer of a slow producer.
    pub(super) async fn put_up_to(&mut self, count: u64) -> Result<(), Stop> {
        self.look()?;
        let goal = self.tally().sent + count;
        self.produce(1).await?;
        self.within(HOLD_MAX, |tally| tally.acked >= goal).await.map(drop)
    }

    /// Gives the producer the time to resend what has failed.
    async fn calm_down(&mut self) -> Result<(), Stop> {
        self.run.say("the provocations are over");
        self.run.progress.begin("waiting for the producer to resend its records");
        let calm_ms = when::now().0;
        self.look()?;

        let last = self.tally().sent;
        while !self.tally().is_acked_through(last) && self.tally().acked < last + GIVEN_UP_AFTER {
            self.produce(1).await?;
        }
        if !self.tally().is_acked_through(last) {
            // A fast producer may go on while a record waits for its next attempt.
            self.within(RETRIES_MAX / 6, |tally| tally.is_acked_through(last)).await?;
        }

        self.interventions.calm_ms = calm_ms;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_an_order() {
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }
}
