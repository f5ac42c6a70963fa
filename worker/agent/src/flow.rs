//! Runs one flow: fills a batch from the files, writes it to the checkpoint, and sends it until it
//! is stored.
//!
//! Invariants: a batch is sent only from a checkpoint that is on disk, and only after the batch
//! before it is stored. The checkpoint never passes a record that is only in memory.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_cli::when;
use tristream_proto::domain::SequenceNumber;

use crate::batch::{Buffer, RECORD_BYTES_MAX};
use crate::config::{self, Position};
use crate::convert::{Fit, UNBALANCED};
use crate::files::{Files, Pass};
use crate::metrics::{self, Metrics};
use crate::notice;
use crate::sink::Sink;
use crate::state::{Directory, State};

/// How far after an unclosed quote a CSV row is suspected of continuing that field.
const QUOTED_BYTES_MAX: u64 = 64 << 10;

pub(crate) struct Flow {
    settings: config::Flow,
    files: Files,
    buffer: Buffer,
    /// The part of a file that may belong to a quoted field of a skipped row.
    quoted: Option<(PathBuf, Range<u64>)>,
    /// What the checkpoint file holds.
    state: State,
    checkpoint: PathBuf,
    metrics: Metrics,
}

impl Flow {
    pub(crate) fn open(
        mut settings: config::Flow,
        directory: &Directory,
        metrics: Metrics,
        now: u64,
    ) -> anyhow::Result<Flow> {
        let checkpoint = directory.file(&settings.name());
        let loaded = State::load(&checkpoint)?;
        let is_first = loaded.is_none();
        if settings.former.take_if(|_| is_first).is_some() {
            notice(format!(
                "the former pattern has no checkpoint at {}, so this is a first run; to continue an earlier one, use its configuration file or its --state",
                checkpoint.display()
            ));
        }
        let mut state = loaded.map_or_else(|| State::new(now), Ok)?;
        let mut files = Files::new(&settings, &state, metrics.clone(), now);
        let at_end = is_first && settings.position == Position::End;
        let saved = checkpoint.metadata().map_or(0, |it| it.ctime().unsigned_abs() * 1_000);
        if files.start(state.searched, saved, at_end, now) || is_first {
            state.searched = files.searched();
            state.save(&checkpoint, files.take_changes(&state), state.pending.clone())?;
        }
        Ok(Flow {
            settings,
            files,
            buffer: Buffer::default(),
            quoted: None,
            state,
            checkpoint,
            metrics,
        })
    }

    /// Moves the checkpoint to the start of the files that were modified after a time.
    pub(crate) fn resend(&mut self, since: u64, now: u64) -> anyhow::Result<()> {
        self.files.resend(since, now);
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
            } else if pass == Pass::More || pause.is_zero() {
                tokio::task::yield_now().await;
            } else {
                let _ = timeout(pause, stop.changed()).await;
            }
        }

        if once {
            for cursor in self.files.unfinished() {
                let name = &cursor.name;
                notice(format!("{name} is being written; its last line is left for the next run"));
            }
        } else {
            self.state.compact(&self.checkpoint)?;
        }

        let name = self.settings.name();
        notice(format!("{name}: {}", self.metrics.summary()));
        ensure!(!once || !self.files.has_errors(), "{name}: some files could not be read");
        ensure!(
            !once || !self.files.has_unsent,
            "{name}: some rotated files were not sent, as the notices above explain"
        );
        Ok(())
    }

    /// Moves records from the files into the buffer.
    fn fill(&mut self, now: u64, is_last: bool) -> Pass {
        let Flow { settings, files, buffer, quoted, metrics, .. } = self;
        let mut take = |mut data: Vec<u8>, path: &Path, range: Range<u64>| {
            let start = range.start;
            let report = |counter: &Counter, what: &str| {
                metrics::report(counter, path, &format!("the record at byte {start} {what}"));
            };

            let is_quoted = quoted.as_ref().is_some_and(|it| it.0 == path && it.1.contains(&start));
            if is_quoted && data.iter().fold(false, |is_odd, it| is_odd ^ (*it == b'"')) {
                *quoted = None;
                report(
                    &metrics.skipped_records,
                    "is skipped: it ends a quoted field of a skipped row",
                );
                return true;
            }

            let mut is_repaired = false;
            let mut fit = None;
            for step in &settings.steps {
                is_repaired |= std::str::from_utf8(&data).is_err();
                match step.apply(&String::from_utf8_lossy(&data), now) {
                    Ok((text, fitted)) => (data, fit) = (text.into_bytes(), fit.or(fitted)),
                    Err(why) => {
                        if why == UNBALANCED {
                            *quoted = Some((path.into(), range.end..range.end + QUOTED_BYTES_MAX));
                        }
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
            if is_taken && is_quoted {
                report(&metrics.doubtful_rows, "is sent, but may be part of a skipped row");
            }

            match fit.filter(|_| is_taken) {
                Some(Fit::Padded) => {
                    report(&metrics.padded_rows, "has too few fields; the missing ones are null");
                }
                Some(Fit::Cut) => {
                    report(&metrics.cut_rows, "has too many fields; the last ones are dropped");
                }
                Some(Fit::Trimmed) => {
                    report(
                        &metrics.trimmed_rows,
                        "has spaces around a field, which are removed (see trimFields)",
                    );
                }
                Some(Fit::PartlyMatched) => {
                    let what = "matches the log format only in part; the rest is dropped (see unmatchedFieldName)";
                    report(&metrics.partly_matched_records, what);
                }
                None => {}
            }
            is_taken
        };

        files.scan(false, now);
        files.read(&settings.splitter, now, is_last, &mut take)
    }

    /// Fixes the bounds of the next batch. The one before it must be stored.
    fn seal(&mut self) -> anyhow::Result<()> {
        let batch = std::mem::take(&mut self.buffer).seal(&self.settings.batch, self.state.last);
        self.state.searched = self.files.searched();
        self.state.save(&self.checkpoint, self.files.take_changes(&self.state), Some(batch))
    }

    /// Removes the batch, which must be stored, from the checkpoint, and notes progress that
    /// yielded no record.
    fn settle(&mut self) -> anyhow::Result<()> {
        let mut changes = vec![];
        if self.buffer.is_empty() {
            changes = self.files.take_changes(&self.state);
            self.state.searched = self.files.searched();
        }
        if self.state.pending.is_some() || !changes.is_empty() {
            self.state.save(&self.checkpoint, changes, None)?;
        }
        Ok(())
    }

    /// Sends the batch of the checkpoint. Meanwhile it opens new files, which might be rotated away
    /// before it returns.
    async fn send(&mut self, sink: &Sink, once: bool) -> anyhow::Result<()> {
        let Some(batch) = &self.state.pending else { return Ok(()) };
        let mut sending = Box::pin(sink.store(batch, once, &self.metrics));
        let stored = loop {
            tokio::select! {
                biased;
                sent = &mut sending => break sent?,
                () = sleep(self.settings.poll) => self.files.scan(false, when::now().0),
            }
        };
        drop(sending);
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
