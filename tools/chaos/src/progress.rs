//! Says what a run is doing whenever it has been silent for a few seconds.
//!
//! A thread of its own does that, because checking a long history blocks the task of the run.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// This leaves a margin to the five seconds that the manual promises.
const SILENCE_MAX: Duration = Duration::from_secs(4);
const TICK: Duration = Duration::from_millis(100);

/// The current step of a run.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<Step>>);

struct Step {
    doing: &'static str,
    begun: Instant,
    last_line: Instant,
}

/// Reports the progress until it is dropped.
pub(crate) struct Reminder {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        let now = Instant::now();
        let step = Step { doing: "checking the cluster", begun: now, last_line: now };
        Progress(Arc::new(Mutex::new(step)))
    }

    /// Begins a step. Its words follow "still".
    pub(crate) fn begin(&self, doing: &'static str) {
        let mut step = self.0.lock();
        step.doing = doing;
        step.begun = Instant::now();
    }

    /// Notes that the run has printed a line itself.
    pub(crate) fn note_line(&self) {
        self.0.lock().last_line = Instant::now();
    }

    pub(crate) fn remind(&self, say: impl Fn(String) + Send + 'static) -> Reminder {
        let (stop, stopped) = sync_channel(1);
        let progress = self.clone();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                if let Some(line) = progress.line_due_at(Instant::now()) {
                    say(line);
                }
            }
        });
        Reminder { stop, thread: Some(thread) }
    }

    fn line_due_at(&self, now: Instant) -> Option<String> {
        let mut step = self.0.lock();
        if now - step.last_line < SILENCE_MAX {
            return None;
        }
        step.last_line = now;
        Some(format!("         still {} ({} s)", step.doing, (now - step.begun).as_secs()))
    }
}

impl Drop for Reminder {
    fn drop(&mut self) {
        // An error means that the thread has already ended.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_step_is_named_every_four_seconds() {
        let progress = Progress::new();
        let begun = progress.0.lock().begun;
        let lines = (0..10).filter_map(|at| progress.line_due_at(begun + Duration::from_secs(at)));
        let expected = [4, 8].map(|at| format!("         still checking the cluster ({at} s)"));
        assert_eq!(Vec::from_iter(lines), expected);
    }

    #[test]
    fn a_blocked_caller_does_not_silence_it() {
        let (lines, said) = sync_channel(100);
        let progress = Progress::new();
        progress.begin("judging");
        let _reminder = progress.remind(move |line| lines.send(line).unwrap());
        assert!(said.recv_timeout(Duration::from_secs(60)).unwrap().contains("still judging"));
    }
}
