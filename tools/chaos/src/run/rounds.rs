//! Ends one round of a long run after the other, and has each checked while the load goes on.
//!
//! Invariant: a round that has ended is checked before the next one ends, and before the final
//! verdict.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tristream_checker::history::{ShardSeen, Shared, with};
use tristream_checker::rounds::{ROUND_RECORDS, Readers, Rounds};
use tristream_client::domain::Durability;

use crate::load::live::LIVE;
use crate::load::producers::Common;
use crate::plan::promises::GROUP;
use crate::run::judge::{PowerLoss, judge};
use crate::run::measures::Measures;
use crate::run::{Load, Run};

/// Between two attempts to end a round.
const PAUSE: Duration = Duration::from_millis(500);
const LIST_PATIENCE: Duration = Duration::from_secs(3);
/// Between two lines about the rounds.
const NARRATION_PAUSE: Duration = Duration::from_secs(30);

/// What the rounds so far have shown.
pub(crate) struct Checker {
    pub(crate) rounds: Rounds,
    pub(crate) measures: Measures,
    /// Whether the final readers have found other records than the digests say.
    pub(crate) has_mismatch: bool,
}

/// What it takes to end a round on another thread.
struct Attempt {
    history: Shared,
    shards: Vec<ShardSeen>,
    records_min: usize,
    /// All that follow the stream, and those of them whose waits count.
    readers: Vec<&'static str>,
    consumers: Vec<&'static str>,
    has_group: bool,
    level: Durability,
    power_losses: Vec<PowerLoss>,
}

impl Checker {
    /// Returns a promise that the round has broken unexpectedly.
    fn try_round(&mut self, attempt: Attempt) -> Option<&'static str> {
        let Attempt { history, shards, records_min, level, power_losses, .. } = attempt;
        let readers = Readers { names: &attempt.readers, has_group: attempt.has_group };
        let round = with(&history, |history| history.end_round(&readers, shards, records_min))?;

        let window = self.rounds.window(round.until_ms);
        self.measures.add(&round.history, &window, &attempt.consumers);
        self.rounds.check(round, &|history| judge(history, level, &power_losses))
    }
}

impl Run<'_> {
    /// Ends rounds until the load is `over`, and then one more if it is due.
    pub(crate) async fn check_rounds(
        &self,
        load: &Load,
        producers: &Common,
        over: &CancellationToken,
    ) -> Checker {
        let mut checker = Checker {
            rounds: Rounds::new(load.stream.as_str(), self.cluster.durability),
            measures: Measures::default(),
            has_mismatch: false,
        };
        checker.measures.allows_backlog = load.shape.is_some();

        let mut last_round = Instant::now();
        let mut last_words = Instant::now();
        let mut pause = PAUSE;
        while !over.is_cancelled() {
            over.run_until_cancelled(sleep(pause)).await;
            let Some(attempt) = self.attempt(load, last_round.elapsed()).await else { continue };

            let rounds = checker.rounds.count();
            let begun = Instant::now();
            let checking = tokio::task::spawn_blocking(move || {
                let broken = checker.try_round(attempt);
                (checker, broken)
            });
            let broken;
            (checker, broken) = checking
                .await
                .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));

            // An attempt holds the clients up, so a backlog that does not settle is tried less
            // often.
            if checker.rounds.count() == rounds {
                pause = PAUSE.max(20 * begun.elapsed());
                continue;
            }
            pause = PAUSE;
            last_round = Instant::now();
            producers.log.lock().end_round();

            let Checker { rounds, .. } = &checker;
            if !self.stop.is_cancelled()
                && let Some(promise) = broken
            {
                self.say(&format!(
                    "round {} has broken {promise}, which ends the run",
                    rounds.count()
                ));
                self.observed.has_stopped_itself.set(true);
                self.stop.cancel();
            } else if last_words.elapsed() >= NARRATION_PAUSE {
                last_words = Instant::now();
                self.say(&format!(
                    "round {} has ended, and {} records are checked",
                    rounds.count(),
                    rounds.acked()
                ));
            }
        }
        checker
    }

    /// `None` unless a round is due, and a node lists the shards.
    async fn attempt(&self, load: &Load, since_last: Duration) -> Option<Attempt> {
        // Records must be judged well before they expire.
        let records_min = if since_last > self.cluster.retention / 4 { 1 } else { ROUND_RECORDS };
        if with(&self.observed.history, |history| history.records().len()) <= records_min {
            return None;
        }

        let described = timeout(LIST_PATIENCE, self.cluster.client.describe_stream(&load.stream));
        let stream = Box::pin(described).await.ok()?.ok()?;
        Some(Attempt {
            history: self.observed.history.clone(),
            shards: stream.map.shards().iter().map(ShardSeen::from).collect(),
            records_min,
            readers: self.observed.consumers(self.cluster).chain([LIVE]).collect(),
            consumers: self.observed.consumers(self.cluster).collect(),
            has_group: !self.observed.skipped.borrow().contains_key(GROUP),
            level: self.cluster.durability,
            power_losses: self.observed.power_losses.borrow().clone(),
        })
    }
}
