//! Runs one flow: fills a batch from the files, writes it to the checkpoint, and sends it until it
//! is stored.
//!
//! Invariants: a batch is sent only from a checkpoint that is on disk, and only after the batch
//! before it is stored. The checkpoint never passes a record that is only in memory.

mod intake;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_cli::when;
use tristream_proto::domain::SequenceNumber;

use self::intake::{Intake, StreamLimit};
use crate::batch::{Batch, Buffer};
use crate::config;
use crate::files::{Files, Pass};
use crate::inheritance::{self, Vanished};
use crate::metrics::Metrics;
use crate::notice;
use crate::rejects::Rejects;
use crate::sink::Sink;
use crate::state::{Changes, Directory, Owner, State};
use crate::tail::{Moment, QUIET_MILLIS};

pub(crate) struct Flow {
    pub(crate) settings: config::Flow,
    files: Files,
    intake: Intake,
    /// What the checkpoint file holds.
    state: State,
    checkpoint: PathBuf,
    /// The vanished flows whose last batches this one sends.
    pub(crate) unfinished: Vec<Vanished>,
    /// Whether the last pass could not read a file. A later scan forgets that error.
    pass_had_errors: bool,
    metrics: Metrics,
}

impl Flow {
    /// `now` must be the same for all flows of a run.
    pub(crate) fn open(
        mut settings: config::Flow,
        directory: &Directory,
        vanished: &[Vanished],
        metrics: Metrics,
        now: u64,
    ) -> anyhow::Result<Flow> {
        let checkpoint = directory.file(&settings.name());
        let loaded = State::load(&checkpoint)?;
        let is_first = loaded.is_none();
        if is_first && settings.former.take().is_some() {
            notice(format!(
                "the former pattern has no checkpoint at {}, so this is a first run; to continue an earlier one, use its configuration file or its --state",
                checkpoint.display()
            ));
        }

        let mut state = loaded.map_or_else(|| State::new(now), Ok)?;
        let inherited = inheritance::inherit(&mut state, is_first, &settings, vanished, now)?;
        let has_other_owner = state.owner.as_ref().is_none_or(|it| it.globs != settings.globs);
        let skipped_archives = state.skipped_archives.take();
        let must_save = has_other_owner || inherited.is_some() || skipped_archives.is_some();
        let destination = settings.destination.to_string();
        state.set_owner(Owner { destination, globs: settings.globs.clone(), started: now });

        let mut files = Files::new(&settings, &state, metrics.clone(), now);
        files.inherited = inherited;
        files.start(is_first, now);
        if must_save {
            state.scanned = files.scanned();
            state.save(&checkpoint, files.take_changes(&state), state.pending.clone())?;
        }
        for name in skipped_archives.into_iter().flatten() {
            notice(format!("{name} was skipped by an earlier release, and stays skipped"));
        }

        let intake = Intake {
            buffer: Buffer::default(),
            rejects: Rejects::beside(&checkpoint, metrics.clone()),
            stream_limit: StreamLimit::Unknown,
            metrics: metrics.clone(),
        };
        Ok(Flow {
            settings,
            files,
            intake,
            state,
            checkpoint,
            unfinished: Vec::new(),
            pass_had_errors: false,
            metrics,
        })
    }

    /// Moves the checkpoint to the start of the files that were modified after a time.
    pub(crate) fn resend(&mut self, since: u64) -> anyhow::Result<()> {
        self.files.resend(since);
        self.state.forget_restore();
        let changes = self.files.take_changes(&self.state);
        self.state.save(&self.checkpoint, changes, self.state.pending.clone())
    }

    /// Runs until `stop` is set or, with `once`, until everything is stored.
    pub(crate) async fn run(
        mut self,
        sink: &Sink,
        once: bool,
        mut stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        if self.files.cursors().next().is_none() {
            notice(format!("no file with content matches {} yet", self.settings.pattern));
        }
        self.report_restore();
        self.finish_vanished(sink, once).await?;
        self.send(sink, once).await?;

        // A single run sits out a wait that is short, so that its last line need not be left.
        let mut last_wait = self.settings.line_wait.filter(|wait| *wait <= QUIET_MILLIS);
        let mut oldest = None;
        loop {
            let pass = self.fill(when::now().0, once);
            let has_unfinished =
                once && pass == Pass::Done && self.files.unfinished().next().is_some();
            if has_unfinished && let Some(wait) = last_wait.take() {
                sleep(Duration::from_millis(wait)).await;
                continue;
            }

            let is_ending = *stop.borrow() || (once && pass == Pass::Done);
            let is_full = pass == Pass::Full || self.intake.buffer.is_full(&self.settings.batch);
            let mut pause = self.settings.poll;
            if !self.intake.buffer.is_empty() {
                let age = oldest.get_or_insert_with(Instant::now).elapsed();
                pause = pause.min(self.settings.age_max.saturating_sub(age));
                if is_full || is_ending || pause.is_zero() {
                    oldest = None;
                    pause = Duration::ZERO;
                    self.seal()?;
                    self.send(sink, once).await?;
                }
            }

            // While batches follow each other, the checkpoint of one acknowledges the one before.
            if is_ending || !is_full {
                self.settle()?;
            }
            if is_ending {
                break;
            } else if self.intake.stream_limit == StreamLimit::Wanted {
                let asking = sink.stream_limit(once, &self.metrics);
                let limit = while_scanning(asking, &mut self.files, self.settings.poll).await?;
                self.intake.stream_limit = StreamLimit::Known(limit);
            } else if pass == Pass::More || pause.is_zero() {
                tokio::task::yield_now().await;
            } else {
                let _ = timeout(pause, stop.changed()).await;
            }
        }

        notice(format!("{}: {}", self.settings.name(), self.metrics.summary()));
        if once { self.judge_run() } else { self.state.compact(&self.checkpoint) }
    }

    /// Fails unless everything that this run had to send has arrived unchanged.
    fn judge_run(&self) -> anyhow::Result<()> {
        for cursor in self.files.unfinished() {
            notice(format!(
                "{} may be being written, so its last line is left for the next run (see --line-wait)",
                cursor.name
            ));
        }

        let mut faults = Vec::new();
        let rejected = self.metrics.rejected_records.get();
        if rejected > 0 {
            let path = self.intake.rejects.path.display();
            faults.push(format!("rejected records: {rejected}, see {path}"));
        }
        let discarded = self.metrics.discarded_rejects.get();
        if discarded > 0 {
            faults.push(format!("discarded rejects: {discarded}"));
        }

        faults.extend(
            self.files.faults.skipped.iter().map(|it| format!("{it}, so narrow the pattern")),
        );
        for (has_fault, fault) in [
            (self.pass_had_errors || self.files.has_errors(), "some files could not be read"),
            (self.files.faults.has_unsent, "some rotated files were not sent"),
            (self.files.faults.has_vanished, "a log has vanished"),
            (self.metrics.lost_bytes.get() > 0, "some lines disappeared before they were read"),
            (self.state.is_restored, "the stream lacks lines since its restore"),
        ] {
            if has_fault {
                faults.push(format!("{fault}, as the notices above explain"));
            }
        }

        let name = self.settings.name();
        ensure!(faults.is_empty(), "{name}: {}; all other lines were sent", faults.join("; "));
        Ok(())
    }

    /// Moves records from the files into the buffer.
    fn fill(&mut self, now: u64, is_last: bool) -> Pass {
        let Flow { settings, files, intake, .. } = self;
        files.scan(now);
        let moment = Moment { now, is_last };
        let pass =
            files.read(&settings.splitter, moment, &mut |offer| intake.take(settings, offer, now));

        if let StreamLimit::Known(_) = intake.stream_limit {
            intake.stream_limit = StreamLimit::Unknown;
        }
        self.pass_had_errors = self.files.has_errors();
        pass
    }

    /// Fixes the bounds of the next batch. The one before it must be stored.
    fn seal(&mut self) -> anyhow::Result<()> {
        let batch =
            std::mem::take(&mut self.intake.buffer).seal(&self.settings.batch, self.state.last);
        self.state.scanned = self.files.scanned();
        let changes = self.files.take_changes(&self.state);
        self.save(changes, Some(batch))
    }

    /// Removes the batch, which must be stored, from the checkpoint, and notes progress that
    /// yielded no record.
    fn settle(&mut self) -> anyhow::Result<()> {
        let mut changes = vec![];
        if self.intake.buffer.is_empty() {
            changes = self.files.take_changes(&self.state);
            self.state.scanned = self.files.scanned();
        }
        if self.state.pending.is_some() || !changes.is_empty() {
            self.save(changes, None)?;
        }
        Ok(())
    }

    fn save(&mut self, changes: Changes, pending: Option<Batch>) -> anyhow::Result<()> {
        self.intake.rejects.sync();
        self.state.save(&self.checkpoint, changes, pending)
    }

    /// Sends the batches that vanished flows have left in their checkpoints.
    async fn finish_vanished(&mut self, sink: &Sink, once: bool) -> anyhow::Result<()> {
        for Vanished { path, mut state } in std::mem::take(&mut self.unfinished) {
            let Some(batch) = &state.pending else { continue };
            let sending = sink.store(batch, once, &self.metrics);
            while_scanning(sending, &mut self.files, self.settings.poll).await?;
            state.save(&path, Changes::new(), None)?;
        }
        Ok(())
    }

    /// Sends the batch of the checkpoint.
    async fn send(&mut self, sink: &Sink, once: bool) -> anyhow::Result<()> {
        let Some(batch) = &self.state.pending else { return Ok(()) };
        let sending = sink.store(batch, once, &self.metrics);
        let stored = while_scanning(sending, &mut self.files, self.settings.poll).await?;
        self.note_stored(stored);
        Ok(())
    }

    fn note_stored(&mut self, number: Option<SequenceNumber>) {
        if number.is_some_and(|it| self.state.shows_restore(it)) {
            self.report_restore();
        }
    }

    fn report_restore(&self) {
        if self.state.is_restored {
            self.metrics.needs_resend.set(1);
            notice(format!(
                "{}: the stream was restored or replaced, so the lines sent after its backup are missing. \
                 To send them again, stop the agent and run it with `--once --resend TIME`, where TIME is \
                 shortly before the backup. To accept the gap, use `--once --resend 0s`",
                self.settings.name()
            ));
        }
    }
}

/// Waits for a call. Meanwhile it opens new files, which might be rotated away before it returns.
fn while_scanning<T>(
    call: impl Future<Output = T>,
    files: &mut Files,
    poll: Duration,
) -> impl Future<Output = T> {
    let mut call = Box::pin(call);
    async move {
        loop {
            tokio::select! {
                biased;
                outcome = &mut call => return outcome,
                () = sleep(poll) => files.scan(when::now().0),
            }
        }
    }
}
