//! Kills, stops or pauses a consumer in the middle of its work.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tristream_checker::recording::trial::testimony::{Read, ReadCall};

use super::failed_puts::RETRIES_MAX;
use super::notebook::{Gate, Notes};
use super::stage::{Stage, Stop, TRICKLE};

/// A consumer is interrupted after so many records of a backlog.
const BEFORE_KILL: u64 = 5;
/// If its work cannot be followed, it is interrupted this long after it got a page, each in turn.
const AFTER_PAGE_MS: [u64; 3] = [30, 5, 100];
/// A consumer asks for its next page within this time, unless its output holds it up.
const NEXT_PAGE: Duration = Duration::from_millis(1_500);
/// A worker loses its lease within this time, if it ever does.
const LEASE_MAX: Duration = Duration::from_secs(90);
/// After its pause, a worker gets this long to save what it has.
const AFTER_PAUSE: Duration = Duration::from_secs(3);

impl Stage<'_> {
    pub(super) async fn kill_at_work(&mut self, turn: usize) -> Result<(), Stop> {
        let place = self.catch_at_work(turn).await?;
        self.kill_and_start(place).await
    }

    pub(super) async fn kill_and_start(&mut self, place: usize) -> Result<(), Stop> {
        self.consumers[place].kill().await?;
        self.start_again(place, "kill", "killed and restarted")
    }

    /// As in a deployment.
    pub(super) async fn shut_down_at_work(&mut self) -> Result<(), Stop> {
        let place = self.catch_at_work(0).await?;
        self.consumers[place].stop().await?;
        self.start_again(place, "SIGTERM", "stopped with SIGTERM, and restarted")
    }

    pub(super) fn start_again(&mut self, place: usize, name: &str, what: &str) -> Result<(), Stop> {
        self.announce(name, format!("{} {what}", self.consumers[place].name));
        Ok(self.consumers[place].start()?)
    }

    /// Returns the place of a consumer that is in the middle of a backlog. Its output may be held.
    async fn catch_at_work(&mut self, turn: usize) -> Result<usize, Stop> {
        self.hold_consumers().await?;
        let is_witnessed = self.imitates_aws();
        let prints = self.output_command.is_none();
        if is_witnessed && prints && turn == 0 {
            return self.catch_at_first_line().await;
        }

        let notebook = self.notebook.clone();
        let pages = notebook.lock().pages;
        let goal = self.tally().processed + BEFORE_KILL;
        self.set_consumers_paused(false);

        if is_witnessed && !prints {
            self.within(RETRIES_MAX, |_| notebook.lock().pages > pages).await?;
            self.wait(Duration::from_millis(AFTER_PAGE_MS[turn])).await?;
        } else {
            self.within(RETRIES_MAX, |tally| tally.processed >= goal || tally.is_saved_ahead)
                .await?;
        }
        Ok(self.busy_consumer())
    }

    /// Even the quickest consumer stays at its first record while it cannot print.
    async fn catch_at_first_line(&mut self) -> Result<usize, Stop> {
        let notebook = self.notebook.clone();
        let pages = notebook.lock().pages;
        let opened = CancellationToken::new();
        notebook.lock().gate = Some(Gate { pages, opened: opened.clone() });
        let opener = opened.drop_guard();

        // A subscriber has got its page during the pause. Any other consumer must be able to print
        // until it has one, however long that takes.
        let has_page = self.has_unprinted_page()?;
        self.consumers.iter().for_each(|consumer| consumer.hold_output(has_page));
        self.set_consumers_paused(false);
        let limit = if has_page { 2 * NEXT_PAGE } else { RETRIES_MAX };
        self.within(limit, |_| notebook.lock().pages > pages).await?;
        self.consumers.iter().for_each(|consumer| consumer.hold_output(true));
        drop(opener);

        let place = self.busy_consumer();
        let delivery = last_delivery(&notebook.lock());
        let reads_on = || delivery.as_ref().is_none_or(|call| has_read_on(&notebook.lock(), call));

        // A consumer that reads on has a queue of lines, which the hold must not cost it.
        let has_queue = self.within(NEXT_PAGE, |_| reads_on()).await?;
        for (other, consumer) in self.consumers.iter().enumerate() {
            consumer.hold_output(other == place && !has_queue);
        }
        if has_queue {
            self.wait(NEXT_PAGE / 5).await?;
        }
        Ok(place)
    }

    fn has_unprinted_page(&mut self) -> Result<bool, Stop> {
        self.look()?;
        let delivery = last_delivery(&self.notebook.lock());
        let last = delivery.and_then(|call| Some(*call.records()?.end()));
        Ok(last.is_some_and(|at| !self.tally().has_reached(at)))
    }

    fn busy_consumer(&self) -> usize {
        let reader = if self.has_output() { self.notebook.lock().last_reader } else { None };
        reader.unwrap_or(self.tally().last_worker).saturating_sub(1)
    }

    /// Whether several workers save their positions in a table.
    pub(super) fn shares_leases(&self) -> bool {
        let saves = self.notebook.lock().testimony.reads.any(|it| matches!(it, Read::Saved { .. }));
        self.consumers.len() > 1 && saves
    }

    /// Pauses a worker that is about to get a page, until another one has saved a later position.
    pub(super) async fn outlive_lease(&mut self) -> Result<(), Stop> {
        self.hold_consumers().await?;
        let notebook = self.notebook.clone();
        let pages = notebook.lock().pages;
        let opened = CancellationToken::new();
        notebook.lock().gate = Some(Gate { pages, opened: opened.clone() });
        let opener = opened.drop_guard();
        self.set_consumers_paused(false);

        self.within(RETRIES_MAX, |_| notebook.lock().pages > pages).await?;
        let (reader, delivery) = {
            let notes = notebook.lock();
            (notes.last_reader, last_delivery(&notes))
        };
        let Some(delivery) = delivery else { return Ok(()) };
        let place = reader.unwrap_or_default().saturating_sub(1);
        self.consumers[place].set_paused(true);
        drop(opener);

        let name = &self.consumers[place].name;
        self.announce("pause", format!("{name} paused until it has lost its lease"));

        self.run.progress.begin("waiting for another worker to take the lease");
        let is_taken = || is_overtaken(&notebook.lock(), &delivery);
        let end = Instant::now() + LEASE_MAX.min(self.arguments.patience);
        while !is_taken() && Instant::now() < end {
            self.produce(TRICKLE).await?;
            self.producer.set_paused(true);
            self.wait(Duration::from_secs(1)).await?;
        }

        // A subscriber gets its page at once, and may have saved it before the pause.
        let has_outlived_lease = is_taken() && !is_saved_by_reader(&notebook.lock(), &delivery);
        notebook.lock().testimony.has_outlived_lease = has_outlived_lease;
        self.consumers[place].set_paused(false);
        self.wait(AFTER_PAUSE).await
    }
}

fn last_delivery(notes: &Notes) -> Option<ReadCall> {
    notes.testimony.reads.calls().iter().rfind(|call| call.records().is_some()).cloned()
}

/// Whether the run that got this page has got further records of its shard.
fn has_read_on(notes: &Notes, delivery: &ReadCall) -> bool {
    let Some(page) = delivery.records() else { return false };
    let of_run =
        notes.testimony.reads.calls().iter().filter(|it| it.caller.run == delivery.caller.run);
    let mut pages = of_run.filter_map(ReadCall::records);
    pages.any(|later| later.start().shard == page.end().shard && later.start() > page.end())
}

/// Whether another worker has saved a position beyond this page.
fn is_overtaken(notes: &Notes, delivery: &ReadCall) -> bool {
    let Some(page) = delivery.records() else { return false };
    notes.testimony.reads.calls().iter().any(|call| {
        let Read::Saved { at, .. } = &call.read else { return false };
        call.caller.program != delivery.caller.program
            && at.shard == page.end().shard
            && at > page.end()
    })
}

/// Whether the worker that got this page has saved a position at its end, or beyond.
fn is_saved_by_reader(notes: &Notes, delivery: &ReadCall) -> bool {
    let Some(page) = delivery.records() else { return false };
    notes.testimony.reads.calls().iter().any(|call| {
        let Read::Saved { at, .. } = &call.read else { return false };
        call.caller.run == delivery.caller.run && at.shard == page.end().shard && at >= page.end()
    })
}
