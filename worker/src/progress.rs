//! What a job has done and what holds it up, and the pauses between its retries.
//!
//! Invariant: every error is both logged and reported.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tristream_cli::{screen, when};
use tristream_client::domain::{SequenceNumber, ShardId};
use tristream_client::wire::{BlockingRecord, JobError, JobReport};

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 800;
/// An error with the code of the previous one is logged at most this often.
const LOG_PERIOD_MS: u64 = 10_000;
/// Advice does not replace an error that is more recent.
const RECENT_MS: u64 = 15 * 60_000;

/// An error of a destination, a function or the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(crate) code: &'static str,
    pub(crate) message: String,
    /// A bucket has said that it does not accept the key of the object.
    pub(crate) is_of_the_key: bool,
}

impl Trouble {
    pub(crate) fn new(code: &'static str, message: impl Display) -> Trouble {
        let mut message = format!("{message:#}");
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Trouble { code, message, is_of_the_key: false }
    }

    /// An unwanted response, with the beginning of its body.
    pub(crate) fn of_response(
        code: &'static str,
        response: &http::Response<bytes::Bytes>,
    ) -> Trouble {
        let status = response.status();
        let body = response.body();
        let body = String::from_utf8_lossy(&body[..body.len().min(MESSAGE_BYTES_MAX)]);
        let note = if status.is_redirection() { " (redirects are not followed)" } else { "" };
        Trouble::new(code, format!("the server returned {status}{note}: {}", body.trim()))
    }
}

/// What became of the records of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) delivered: usize,
    pub(crate) set_aside: usize,
    pub(crate) filtered: usize,
    pub(crate) discarded: usize,
}

/// The progress of one job in this process. Clones are handles.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    report: JobReport,
    /// By shard and lane.
    blocking: BTreeMap<(ShardId, usize), BlockingRecord>,
    /// The code and the time of the last error that was logged.
    logged: (&'static str, u64),
}

impl Progress {
    pub(crate) fn new(arn: &str) -> Progress {
        let report = JobReport { arn: arn.to_owned(), ..JobReport::default() };
        Progress(Arc::new(Mutex::new(State { report, ..State::default() })))
    }

    pub(crate) fn report(&self) -> JobReport {
        let state = self.0.lock();
        let blocking = state.blocking.values().min_by_key(|record| record.since_ms).cloned();
        JobReport { blocking, ..state.report.clone() }
    }

    pub(crate) fn add(&self, counts: Counts) {
        let report = &mut self.0.lock().report;
        report.delivered += counts.delivered as u64;
        report.set_aside += counts.set_aside as u64;
        report.filtered += counts.filtered as u64;
        report.discarded += counts.discarded as u64;
    }

    pub(crate) fn set_failing(&self, is_failing: bool) {
        self.0.lock().report.is_failing = is_failing;
    }

    pub(crate) fn note(&self, Trouble { code, message, .. }: &Trouble) {
        let mut state = self.0.lock();
        let time_ms = when::now().0;
        if state.logged.0 != *code || time_ms.abs_diff(state.logged.1) >= LOG_PERIOD_MS {
            state.logged = (code, time_ms);
            let job = state.report.arn.rsplit([':', '/']).next().unwrap_or_default();
            tracing::warn!(job, code, "{}", screen::harmless(message));
        }
        let code = (*code).to_owned();
        let message = message.clone();
        state.report.last_error = Some(JobError { time_ms, code, message });
    }

    /// Like `note`, but a recent error stays, and the advice is appended to it.
    pub(crate) fn advise(&self, advice: &Trouble) {
        if let Some(error) = &mut self.0.lock().report.last_error
            && error.code != advice.code
            && when::now().0.abs_diff(error.time_ms) < RECENT_MS
        {
            if !error.message.ends_with(&advice.message) {
                error.message += &format!("; {}", advice.message);
                // Nodes keep only an error that is newer than theirs.
                error.time_ms += 1;
            }
            return;
        }
        self.note(advice);
    }

    /// Begins the work on a batch of this shard.
    pub(crate) fn turn(&self, shard: ShardId) -> Turn {
        Turn { progress: self.clone(), shard, lane: 0, pause: PAUSE_MIN }
    }
}

/// The work on one batch. When it is dropped, its shard is no longer blocked.
pub(crate) struct Turn {
    pub(crate) progress: Progress,
    shard: ShardId,
    lane: usize,
    pause: Duration,
}

impl Turn {
    /// Begins one of several concurrent parts of the work.
    pub(crate) fn lane(&self, lane: usize) -> Turn {
        Turn { progress: self.progress.clone(), shard: self.shard, lane, pause: PAUSE_MIN }
    }

    /// Reports that the record `at` blocks its shard, and pauses before the next attempt.
    pub(crate) async fn back_off(&mut self, at: SequenceNumber, trouble: &Trouble) {
        let shard = self.shard.to_string();
        let sequence_number = at.to_string();
        self.progress.note(trouble);
        {
            let blocking = &mut self.progress.0.lock().blocking;
            if blocking
                .get(&(self.shard, self.lane))
                .is_none_or(|it| it.sequence_number != sequence_number)
            {
                let since_ms = when::now().0;
                blocking.insert(
                    (self.shard, self.lane),
                    BlockingRecord { shard, sequence_number, since_ms },
                );
                self.pause = PAUSE_MIN;
            }
        }
        sleep(self.pause.mul_f64(rand::random_range(0.75..1.0))).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Repeats an attempt until it succeeds.
    pub(crate) async fn persist<T, F: Future<Output = Result<T, Trouble>>>(
        &mut self,
        at: SequenceNumber,
        attempt: impl Fn() -> F,
    ) -> T {
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(trouble) => self.back_off(at, &trouble).await,
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.progress.0.lock().blocking.remove(&(self.shard, self.lane));
    }
}
