//! The situations in which applications make their mistakes, each brought about on purpose.
//!
//! Each waits for the programs' progress. Its limit applies where a correct program may never show
//! any, as with an SDK that retries forever. The checker decides what was tested.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::Instant;
use tristream_checker::recording::trial::testimony;
use tristream_cli::when;
use tristream_faults::script::{Event, Target};
use tristream_faults::{Fault, Kind};

use super::program::Program;
use super::stage::{Producer, Stage, Stop};
use crate::plan::fault::Action;

/// The records that meet a fault.
pub(super) const SOME: u64 = 30;
/// A consumer is held back until so many records wait, but not until it loses a KCL lease.
const BACKLOG: u64 = 60;
const HOLD_MAX: Duration = Duration::from_millis(2_500);
/// A consumer that has not called GetRecords for this long does not poll.
const POLL_MAX: Duration = Duration::from_secs(10);
pub(super) const HITS_PAUSE: Duration = Duration::from_millis(50);
const FAILOVER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Provocation {
    /// A fault of puts, which hits each call in part.
    Partial(Kind),
    Throttling,
    LostResponses,
    DoublePuts,
    ExpiredIterators,
    EmptyPages,
    Split,
    Merge,
    Failover,
    /// A kill has one moment only, so there are several.
    Kill(usize),
    Shutdown,
    LostLease,
    PagedShards,
}

/// All of them, in the order of this seed.
fn order(seed: u64) -> Vec<Provocation> {
    use Provocation::*;

    let mut all = vec![Partial(Kind::PartialPut), Partial(Kind::FailedRecords), Throttling];
    all.extend([LostResponses, DoublePuts, ExpiredIterators, EmptyPages, Failover, Split, Merge]);
    all.extend([Kill(0), Kill(1), Kill(2), Shutdown, LostLease]);
    all.shuffle(&mut SmallRng::seed_from_u64(seed));

    // A consumer that makes this mistake gets no further.
    all.push(PagedShards);
    all
}

impl Stage<'_> {
    /// Starts the programs, and returns when the last provocation is over.
    pub(super) async fn provoke_all(&mut self) -> Result<(), Stop> {
        self.begin().await?;

        for provocation in order(self.run.seed) {
            if !self.calls_for(provocation) {
                continue;
            }

            self.run.progress.begin("waiting for the producer");
            let begun = Instant::now();
            Box::pin(self.provoke(provocation)).await?;
            self.faults.heal().await;
            self.notebook.lock().is_doubling = false;

            self.wait_for_resends(begun.elapsed()).await?;
            self.produce(SOME / 3).await?;
            self.catch_up().await?;
        }
        self.wait_for_parents().await?;
        self.calm_down().await
    }

    /// Whether these programs can make a mistake that it exposes, in a way that shows.
    fn calls_for(&self, provocation: Provocation) -> bool {
        let producer = self.kind_of_producer();
        match provocation {
            Provocation::Partial(_) | Provocation::LostResponses => {
                producer != testimony::Producer::Trial
            }
            // No line of the producer would explain the copies.
            Provocation::DoublePuts => {
                self.has_output() && producer != testimony::Producer::WithLines
            }
            Provocation::ExpiredIterators => self.has_consumer(),
            Provocation::EmptyPages | Provocation::PagedShards => self.imitates_aws(),
            Provocation::Kill(_) | Provocation::Shutdown => !self.consumers.is_empty(),
            Provocation::LostLease => self.shares_leases(),
            Provocation::Throttling
            | Provocation::Split
            | Provocation::Merge
            | Provocation::Failover => true,
        }
    }

    /// Whether the consumer gets the responses that only AWS gives. It takes its calls to tell what
    /// it has made of them.
    pub(super) fn imitates_aws(&self) -> bool {
        self.has_output() && self.notebook.lock().pages > 0
    }

    async fn provoke(&mut self, provocation: Provocation) -> Result<(), Stop> {
        match provocation {
            Provocation::Partial(kind) => self.put_through(kind, 1.0).await,
            Provocation::Throttling => self.throttle().await,
            Provocation::LostResponses => self.lose_responses().await,
            Provocation::DoublePuts => {
                self.notebook.lock().is_doubling = true;
                self.put_through(Kind::DoublePut, 1.0).await
            }
            Provocation::ExpiredIterators => {
                let has_hit = self.read_through(Kind::ExpiredIterator).await?;
                self.interventions.expired_ms = has_hit.then(|| when::now().0);
                Ok(())
            }
            Provocation::EmptyPages => self.read_through(Kind::EmptyPage).await.map(drop),
            Provocation::Split => Box::pin(self.reshard(Action::Split)).await,
            Provocation::Merge => Box::pin(self.reshard(Action::Merge)).await,
            Provocation::Failover => Box::pin(self.fail_over()).await,
            Provocation::Kill(turn) => self.kill_at_work(turn).await,
            Provocation::Shutdown => self.shut_down_at_work().await,
            Provocation::LostLease => self.outlive_lease().await,
            Provocation::PagedShards => self.page_shards().await,
        }
    }

    async fn begin(&mut self) -> Result<(), Stop> {
        self.run.say("waiting for the first records");
        self.run.progress.begin("waiting for the producer's first records");
        if let Producer::Program(producer) = &mut self.producer {
            producer.start()?;
        }
        self.produce(SOME).await?;
        self.journal.check()?;

        let without_id = self.notebook.lock().testimony.puts.first_without_id();
        if self.arguments.id.is_some()
            && let Some(record) = without_id
        {
            return Err(Stop::Inconclusive(format!("--id finds no ID in the {record:?}")));
        }

        self.consumers.iter_mut().try_for_each(Program::start)?;
        self.catch_up().await?;
        Ok(self.journal.check()?)
    }

    pub(super) async fn put_through(&mut self, kind: Kind, share: f64) -> Result<(), Stop> {
        self.faults.inject(kind, share).await?;
        self.produce(SOME).await
    }

    /// Records arrive while GetRecords meets this fault. Returns whether any call has.
    async fn read_through(&mut self, kind: Kind) -> Result<bool, Stop> {
        self.put_through(kind, 1.0).await?;
        self.producer.set_paused(true);

        self.run.progress.begin("waiting for the consumer's next GetRecords");
        let before = self.faults.hits().await;
        let end = Instant::now() + POLL_MAX;
        let mut hits = before;
        while hits == before && Instant::now() < end {
            self.wait(HITS_PAUSE).await?;
            hits = self.faults.hits().await;
        }
        Ok(hits > 0)
    }

    async fn fail_over(&mut self) -> Result<(), Stop> {
        let kill = Event::inject(Fault::new(Kind::Kill), vec![(Target::Leader, FAILOVER)]);
        self.run.progress.begin("waiting for the node to return");
        self.run.inject(&kill).await?;
        self.run.cluster.wait_whole(None).await?;
        Ok(())
    }

    /// The consumers start again, and must find all shards in a list of several pages.
    async fn page_shards(&mut self) -> Result<(), Stop> {
        self.faults.inject_for_longest(Kind::PagedShards).await?;
        self.stop_consumers().await?;
        for place in 0..self.consumers.len() {
            self.start_again(place, "restart", "restarted")?;
        }

        self.produce(SOME).await?;
        self.catch_up().await
    }

    /// Lets a backlog grow. The caller resumes the consumers, and heals the fault.
    pub(super) async fn hold_consumers(&mut self) -> Result<(), Stop> {
        if self.consumers.is_empty() && self.has_consumer() {
            self.faults.inject(Kind::ExpiredIterator, 1.0).await?;
        }
        self.set_consumers_paused(true);
        self.put_up_to(BACKLOG).await
    }

    /// Waits for so many records, or for fewer of a slow producer.
    pub(super) async fn put_up_to(&mut self, count: u64) -> Result<(), Stop> {
        self.look()?;
        let goal = self.tally().sent + count;
        self.produce(1).await?;
        self.within(HOLD_MAX, |tally| tally.acked >= goal).await.map(drop)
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
