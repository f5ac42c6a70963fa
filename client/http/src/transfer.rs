//! Transfers on links of any speed: [`Progress`] ends one that has stalled, and [`Window`] limits
//! how many share a link.
//!
//! Invariant: no transfer ends only because it takes long. Must not know what is transferred.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Less than this is not progress, so that a server cannot hold a request open with a byte now and
/// then.
const STEP_BYTES: usize = 16 << 10;
/// How much a socket accepts before any of it has arrived. This is the default maximum on Linux.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
/// The longest time that a buffered MiB gets to arrive.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);
/// A smaller request takes no turn, so that it never waits behind uploads.
const UPLOAD_BYTES_MIN: usize = 64 << 10;
/// After a timeout, this many rounds of slow uploads must succeed before one more may run.
const ROUNDS_PER_INCREASE: usize = 8;

/// A deadline that progress postpones. Clones are handles.
#[derive(Clone)]
pub struct Progress {
    time: Duration,
    deadline: Arc<Mutex<Instant>>,
}

impl Progress {
    /// Each step may take `time`, and the first begins now.
    pub fn new(time: Duration) -> Progress {
        Progress { time, deadline: Arc::new(Mutex::new(Instant::now() + time)) }
    }

    /// Reports that a step is complete.
    pub fn advance(&self) {
        self.sent(0);
    }

    /// Reports that a socket has accepted `bytes` in total. We cannot see them leave its buffer, so
    /// they get extra time.
    fn sent(&self, bytes: usize) {
        let buffered = bytes.min(BUFFERED_BYTES_MAX) as u32;
        let drain = self.time.min(DRAIN_TIME_MAX) * buffered / (1 << 20);
        *self.deadline.lock() = Instant::now() + self.time + drain;
    }

    /// A function to call with the size of each piece of a response.
    pub(crate) fn receiver(&self) -> impl FnMut(usize) {
        let mut received = 0;
        move |bytes| {
            received += bytes;
            if received >= STEP_BYTES {
                received = 0;
                self.advance();
            }
        }
    }

    /// The result of `work`, or `None` if it has stalled.
    pub async fn watch<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            // The start of a response moves the deadline closer.
            let check = (*self.deadline.lock()).min(Instant::now() + self.time);
            match timeout_at(check, &mut work).await {
                Err(_) if Instant::now() < *self.deadline.lock() => {}
                result => return result.ok(),
            }
        }
    }
}

/// A request body that reports how much of it the connection has taken.
pub(crate) struct Upload {
    rest: Bytes,
    bytes: usize,
    progress: Progress,
}

impl Upload {
    pub(crate) fn new(body: Bytes, progress: Progress) -> Upload {
        Upload { bytes: body.len(), rest: body, progress }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let bytes = self.rest.len().min(STEP_BYTES);
        let piece = self.rest.split_to(bytes);
        self.progress.sent(self.bytes - self.rest.len());
        Poll::Ready((bytes > 0).then(|| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

/// Limits the uploads to one destination. There is no limit at first. A timeout halves their
/// number, and successes raise it.
#[derive(Default)]
pub struct Window {
    /// Uploads begin in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    has_changed: Notify,
}

#[derive(Default)]
struct State {
    running: usize,
    limit: Option<usize>,
    /// The number of reductions. An upload from before the last one says nothing about the current
    /// limit.
    epoch: u64,
    successes: usize,
}

impl State {
    fn begin(&mut self) -> Option<u64> {
        self.limit.is_none_or(|limit| self.running < limit).then(|| {
            self.running += 1;
            self.epoch
        })
    }

    fn learn(&mut self, has_succeeded: bool, is_slow: bool) {
        if !has_succeeded && is_slow {
            self.limit = Some((self.running / 2).max(1));
            self.successes = 0;
            self.epoch += 1;
        } else if has_succeeded && let Some(limit) = self.limit {
            self.successes += 1;
            if !is_slow || self.successes >= ROUNDS_PER_INCREASE * limit {
                self.limit = Some(limit + 1);
                self.successes = 0;
            }
        }
    }
}

impl Window {
    /// Runs an upload of `bytes` in its turn. Servers and proxies have timeouts too, and report
    /// them in many ways, so any failure after a quarter of our own timeout, `time`, counts as one.
    pub async fn run<T>(
        &self,
        bytes: usize,
        time: Duration,
        upload: impl Future<Output = T>,
        has_succeeded: impl FnOnce(&T) -> bool,
    ) -> T {
        let turn = if bytes < UPLOAD_BYTES_MIN { None } else { Some(self.turn().await) };
        let begun = Instant::now();
        let result = upload.await;
        let mut state = self.state.lock();
        if turn.as_ref().is_some_and(|turn| turn.epoch == state.epoch) {
            state.learn(has_succeeded(&result), begun.elapsed() >= time / 4);
        }
        drop(state);
        result
    }

    async fn turn(&self) -> Turn<'_> {
        let _first = self.queue.lock().await;
        loop {
            if let Some(epoch) = self.state.lock().begin() {
                return Turn { window: self, epoch };
            }
            self.has_changed.notified().await;
        }
    }
}

struct Turn<'a> {
    window: &'a Window,
    epoch: u64,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.window.state.lock().running -= 1;
        self.window.has_changed.notify_one();
    }
}
