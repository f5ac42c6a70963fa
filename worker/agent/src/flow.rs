//! Runs one flow: fills a batch from the files, writes it to the checkpoint, and sends it until it is stored.
//!
//! Invariants: a batch is sent only from a checkpoint that is on disk, and only after the batch before it is stored. The
//! checkpoint never passes a record that is only in memory.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_cli::when;

use crate::batch::{Buffer, RECORD_BYTES_MAX};
use crate::config::{self, Position};
use crate::files::{Files, Pass};
use crate::metrics::Metrics;
use crate::notice;
use crate::sink::Sink;
use crate::state::{Directory, State};

pub(crate) struct Flow {
    settings: config::Flow,
    files: Files,
    buffer: Buffer,
    /// What the checkpoint file holds.
    state: State,
    checkpoint: PathBuf,
    metrics: Metrics,
}

impl Flow {
    pub(crate) fn open(
        settings: config::Flow,
        directory: &Directory,
        metrics: Metrics,
    ) -> anyhow::Result<Flow> {
        let (checkpoint, now) = (directory.file(&settings.name()), when::now().0);
        let loaded = State::load(&checkpoint)?;
        let is_first = loaded.is_none();
        let mut state = loaded.map_or_else(State::new, Ok)?;
        let mut files = Files::new(settings.pattern.clone(), &state.cursors, metrics.clone(), now);
        files.scan(is_first && settings.position == Position::End, now);
        if is_first {
            state.cursors = files.cursors().cloned().collect();
            state.save(&checkpoint)?;
        }
        Ok(Flow { settings, files, buffer: Buffer::default(), state, checkpoint, metrics })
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
        self.send(sink, once).await?;
        let mut oldest = None;
        loop {
            let pass = self.fill(when::now().0, once);
            let is_ending = *stop.borrow() || (once && pass == Pass::Done);
            let is_full = pass == Pass::Full || self.buffer.is_full(&self.settings.batch);
            let mut pause = self.settings.poll;
            if !self.buffer.is_empty() {
                let age = oldest.get_or_insert_with(Instant::now).elapsed();
                pause = pause.min(self.settings.age_max.saturating_sub(age));
                if is_full || is_ending || pause.is_zero() {
                    (oldest, pause) = (None, Duration::ZERO);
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
            } else if pass == Pass::More || pause.is_zero() {
                tokio::task::yield_now().await;
            } else {
                let _ = timeout(pause, stop.changed()).await;
            }
        }
        let name = self.settings.name();
        notice(format!("{name}: {}", self.metrics.summary()));
        ensure!(!once || !self.files.has_errors(), "{name}: some files could not be read");
        Ok(())
    }

    /// Moves records from the files into the buffer.
    fn fill(&mut self, now: u64, is_last: bool) -> Pass {
        let Flow { settings, files, buffer, metrics, .. } = self;
        let mut take = |mut data: Vec<u8>, path: &Path, range: Range<u64>| {
            let start = range.start;
            let report = |counter: &Counter, what: &str| {
                let count = counter.inc() + 1;
                if count <= 10 || count.is_power_of_two() {
                    let path = path.display();
                    notice(format!("{path}: the record at byte {start} {what} ({count} so far)"));
                }
            };
            let mut is_repaired = false;
            for step in &settings.steps {
                is_repaired |= std::str::from_utf8(&data).is_err();
                match step.apply(&String::from_utf8_lossy(&data)) {
                    Ok(text) => data = text.into_bytes(),
                    Err(why) => {
                        report(&metrics.skipped_records, &format!("is skipped: {why}"));
                        return true;
                    }
                }
            }
            let is_truncated = settings.batch.finish(&mut data);
            let is_taken = buffer.push(&settings.batch, &data, range);
            if is_taken && is_truncated {
                report(&metrics.truncated_records, &format!("is cut to {RECORD_BYTES_MAX} bytes"));
            }
            if is_taken && is_repaired {
                report(&metrics.repaired_records, "is not UTF-8; the invalid bytes are replaced");
            }
            is_taken
        };
        files.scan(false, now);
        files.read(&settings.splitter, now, is_last, &mut take)
    }

    /// Fixes the bounds of the next batch. The one before it must be stored.
    fn seal(&mut self) -> anyhow::Result<()> {
        let batch = std::mem::take(&mut self.buffer).seal(&self.settings.batch, self.state.last);
        self.state.cursors = self.files.cursors().cloned().collect();
        (self.state.last, self.state.pending) = (batch.id, Some(batch));
        self.state.save(&self.checkpoint)
    }

    /// Removes the batch, which must be stored, from the checkpoint, and notes progress that yielded no record.
    fn settle(&mut self) -> anyhow::Result<()> {
        let has_moved = self.buffer.is_empty() && !self.files.cursors().eq(&self.state.cursors);
        if has_moved {
            self.state.cursors = self.files.cursors().cloned().collect();
        }
        if self.state.pending.take().is_some() || has_moved {
            self.state.save(&self.checkpoint)?;
        }
        Ok(())
    }

    /// Sends the batch of the checkpoint. Meanwhile it opens new files, which might be rotated away before it returns.
    async fn send(&mut self, sink: &Sink, once: bool) -> anyhow::Result<()> {
        let Some(batch) = &self.state.pending else { return Ok(()) };
        let mut sending = Box::pin(sink.store(batch, once, &self.metrics));
        loop {
            tokio::select! {
                biased;
                sent = &mut sending => return sent,
                () = sleep(self.settings.poll) => self.files.scan(false, when::now().0),
            }
        }
    }
}
