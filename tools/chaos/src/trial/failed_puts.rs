//! Makes puts fail until the producer must decide, and gives it the time to resend them.

use std::time::Duration;

use tokio::time::Instant;
use tristream_checker::recording::trial::testimony;
use tristream_cli::when;
use tristream_faults::Kind;

use super::notebook::PRODUCER;
use super::provocations::SOME;
use super::stage::{Producer, Stage, Stop};

/// An SDK gives up on a call within this time.
pub(super) const RETRIES_MAX: Duration = Duration::from_secs(30);
/// Throttling lasts until a record is in so many calls of the application, or for this long.
const THROTTLED_CALLS: u64 = 12;
const THROTTLING_MAX: Duration = Duration::from_secs(120);
/// A producer that has gone on for so many records has given up the earlier ones.
const GIVEN_UP_AFTER: u64 = 150;
/// A producer that sends only new records for this long has moved on.
const RESEND_MAX: Duration = Duration::from_secs(5);
const LOOK_PAUSE: Duration = Duration::from_millis(50);

impl Stage<'_> {
    pub(super) async fn throttle(&mut self) -> Result<(), Stop> {
        // An SDK's retries let concurrent calls overtake each other.
        self.put_through(Kind::Throttle, 0.25).await?;
        if self.kind_of_producer() == testimony::Producer::Trial {
            return Ok(());
        }

        self.run.progress.begin("throttling the producer until it has made more than ten calls");
        self.fail_all(Kind::Throttle, THROTTLED_CALLS, THROTTLING_MAX).await
    }

    pub(super) async fn lose_responses(&mut self) -> Result<(), Stop> {
        self.fail_all(Kind::LostResponse, 2, RETRIES_MAX).await
    }

    /// Fails all attempts, until the application has sent one record in so many calls, has gone
    /// on to other records, or has exited.
    async fn fail_all(&mut self, kind: Kind, calls: u64, limit: Duration) -> Result<(), Stop> {
        self.faults.inject(kind, 1.0).await?;
        self.look()?;
        self.journal.tally.most_calls = 0;

        let notebook = self.notebook.clone();
        let run = || notebook.lock().run_of(PRODUCER);
        let first_run = run();
        let has_failed_run = || run() > first_run + 1;

        let end = Instant::now() + limit.min(self.arguments.patience);
        let mut sent = self.tally().sent;
        while Instant::now() < end {
            let most_calls = self.tally().most_calls;
            let has_resent =
                self.within(RESEND_MAX, |tally| tally.most_calls > most_calls || has_failed_run());
            if has_resent.await? {
                sent = self.tally().sent;
            }

            let has_moved_on = self.tally().sent >= sent + SOME;
            if self.tally().most_calls >= calls || has_failed_run() || has_moved_on {
                break;
            }
        }
        Ok(())
    }

    /// Waits until a producer without lines has stored what has failed so far. If it does not, it
    /// is stopped and run again: it may still store the records then, and a later error must not
    /// excuse it. A backoff that doubles is shorter than `outage`, the time for which puts have
    /// failed.
    pub(super) async fn wait_for_resends(&mut self, outage: Duration) -> Result<(), Stop> {
        if self.kind_of_producer() != testimony::Producer::Witnessed {
            return Ok(());
        }

        self.run.progress.begin("waiting for the producer to resend its records");
        self.producer.set_paused(false);
        let run = self.notebook.lock().run_of(PRODUCER);
        let call = self.notebook.lock().calls;

        let limit = RETRIES_MAX.max(outage).min(self.arguments.patience);
        let end = Instant::now() + limit;
        while Instant::now() < end {
            self.wait(LOOK_PAUSE).await?;
            let notes = self.notebook.lock();
            if notes.run_of(PRODUCER) != run || !notes.testimony.puts.has_unsent(run, call) {
                return Ok(());
            }
        }

        self.notebook.lock().testimony.runs[run].settled = call;
        if let Producer::Program(producer) = &mut self.producer {
            producer.stop().await?;
            producer.start()?;
            self.journal.tally.forget_unacked();
            self.announce(
                "restart",
                "producer restarted, because it left records unsent".to_owned(),
            );
        }
        Ok(())
    }

    /// Gives a producer with lines the time to resend what has failed.
    pub(super) async fn calm_down(&mut self) -> Result<(), Stop> {
        self.run.say("the provocations are over");
        if self.kind_of_producer() != testimony::Producer::WithLines {
            return Ok(());
        }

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
