//! A connection that fails when no byte moves on it. HTTP/2's timeout for a ping cannot do that,
//! because on a slow link the ping waits behind the data. It also measures how long its data waits
//! for progress.
//!
//! Invariant: a write counts only if it had to wait, since a socket's buffer also takes bytes for a
//! dead peer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::Stream;

/// Fewer bytes pass wherever a pulse does, and need no response.
const SMALL_BYTES_MAX: usize = 512;
/// A connection that takes this many bytes has made progress, even without a response.
const STRIDE_BYTES: usize = 256 << 10;

/// How long the data of the successive connections of one lane has waited for progress. Pure.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The bytes that were written since the last progress.
    bytes: usize,
    since: Option<Instant>,
    longest: Duration,
    /// The socket takes no more bytes now.
    is_blocked: bool,
    /// It has been so since the last call of `take_was_blocked`.
    was_blocked: bool,
}

impl Waits {
    /// The longest wait since the last call, including one that goes on.
    pub(super) fn take_longest(&mut self, now: Instant) -> Duration {
        std::mem::take(&mut self.longest).max(self.since.map_or(Duration::ZERO, |at| now - at))
    }

    /// Whether data has queued behind a full socket since the last call.
    pub(super) fn take_was_blocked(&mut self) -> bool {
        std::mem::replace(&mut self.was_blocked, self.is_blocked)
    }

    fn blocked(&mut self) {
        self.is_blocked = true;
        self.was_blocked = true;
    }

    fn wrote(&mut self, bytes: usize, now: Instant) {
        self.is_blocked = false;
        self.bytes += bytes;
        if self.bytes > SMALL_BYTES_MAX {
            if self.bytes >= STRIDE_BYTES {
                self.end(now);
            }
            self.since.get_or_insert(now);
        }
    }

    fn end(&mut self, now: Instant) {
        self.longest = self.take_longest(now);
        self.bytes = 0;
        self.since = None;
        self.is_blocked = false;
    }
}

pub(super) struct Moving {
    inner: Stream,
    waits: Arc<Mutex<Waits>>,
    interval: Duration,
    timeout: Duration,
    /// The last progress that `timer` does not reflect yet.
    moved: Option<Instant>,
    is_blocked: bool,
    is_pinged: bool,
    timer: Pin<Box<Sleep>>,
}

impl Moving {
    /// The user of the connection must ping after `interval` of silence. It fails after a further
    /// `timeout`.
    pub(super) fn new(inner: Stream, interval: Duration, timeout: Duration) -> Moving {
        let timer = Box::pin(sleep(interval));
        let waits = Arc::default();
        Moving {
            inner,
            waits,
            interval,
            timeout,
            moved: None,
            is_blocked: false,
            is_pinged: false,
            timer,
        }
    }

    pub(super) fn reporting_to(mut self, waits: Arc<Mutex<Waits>>) -> Moving {
        self.waits = waits;
        self
    }

    fn wrote(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        match outcome {
            Poll::Ready(Ok(bytes)) => self.waits.lock().wrote(bytes, Instant::now()),
            Poll::Ready(Err(_)) => {}
            Poll::Pending => self.waits.lock().blocked(),
        }
        if std::mem::replace(&mut self.is_blocked, outcome.is_pending()) && outcome.is_ready() {
            self.moved = Some(Instant::now());
        }
        self.unless_stalled(cx, outcome)
    }

    /// Every operation that waits must watch the timer, because HTTP/2 stops reading while it
    /// cannot send a ping.
    fn unless_stalled<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() { outcome } else { self.poll_stall(cx).map(Err) }
    }

    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let (due, is_pinged) = match self.moved.take() {
                Some(moved) => (moved + self.interval, false),
                None if self.is_pinged => {
                    self.waits.lock().longest = self.interval + self.timeout;
                    let why = "the peer neither sends nor receives";
                    return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, why));
                }
                // Counted from now, because a process that was paused has not sent its ping yet.
                None => (Instant::now() + self.timeout, true),
            };
            self.is_pinged = is_pinged;
            self.timer.as_mut().reset(due);
        }
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        self.waits.lock().end(Instant::now());
    }
}

impl AsyncRead for Moving {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.inner).poll_read(cx, buf) {
            let now = *self.moved.insert(Instant::now());
            // On a saturated link, responses keep arriving while the queue grows.
            if !self.is_blocked {
                self.waits.lock().end(now);
            }
            return Poll::Ready(read);
        }
        self.poll_stall(cx).map(Err)
    }
}

impl AsyncWrite for Moving {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.wrote(cx, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.wrote(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.inner).poll_flush(cx);
        self.unless_stalled(cx, outcome)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.unless_stalled(cx, outcome)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_transfer_that_advances_never_fails_and_its_waits_show_the_rate() {
        for kib_per_second in [64, 256, 1_024, 8_192] {
            let (here, mut there) = duplex(4 << 10);
            let waits = Arc::<Mutex<Waits>>::default();
            let moving = Moving::new(Stream::new(here), 2 * SECOND, 2 * SECOND);
            let (mut input, mut output) = split(moving.reporting_to(waits.clone()));
            let data = vec![0; 10 << 20];
            let mut piece = vec![0; 64 << 10];
            let peer = async {
                while there.read_exact(&mut piece).await.is_ok() {
                    sleep(SECOND * 64 / kib_per_second).await;
                }
            };
            tokio::select! {
                written = output.write_all(&data) => written.unwrap(),
                end = input.read_u8() => panic!("{end:?}"),
                () = peer => unreachable!(),
            }
            let wait = waits.lock().take_longest(Instant::now());
            let ratio = wait.div_duration_f64(SECOND * 256 / kib_per_second);
            assert!((0.9..1.2).contains(&ratio), "{kib_per_second}: {wait:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_write_fails_although_nobody_reads() {
        let (here, _there) = duplex(1);
        let begun = Instant::now();
        let mut moving = Moving::new(Stream::new(here), 2 * SECOND, 2 * SECOND);
        let written = tokio::time::timeout(60 * SECOND, moving.write_all(&[0; 2])).await;
        assert!(written.expect("it ends").is_err());
        assert_eq!(begun.elapsed(), 4 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn it_fails_four_seconds_after_the_last_sign_of_the_peer() {
        for case in 0..24 {
            let steps = case % 4;
            let pause = SECOND * (1 + case % 3);
            let sends = case < 12;
            // If the peer only sends, the buffer takes all writes.
            let (here, mut there) = duplex(if sends { 1 << 10 } else { 1 });
            let (mut input, mut output) =
                split(Moving::new(Stream::new(here), 2 * SECOND, 2 * SECOND));
            let peer = async {
                for _ in 0..steps {
                    sleep(pause).await;
                    if sends { there.write_u8(0).await } else { there.read_u8().await.map(drop) }
                        .unwrap();
                }
            };
            let write = async {
                for _ in 0..200 {
                    let _ = output.write_u8(0).await;
                    sleep(SECOND / 10).await;
                }
            };
            let begun = Instant::now();
            let mut read = Vec::new();
            tokio::select! {
                _ = futures::future::join(peer, write) => panic!("case {case} never fails"),
                end = input.read_to_end(&mut read) => assert!(end.is_err()),
            }
            assert_eq!(begun.elapsed(), pause * steps + 4 * SECOND, "case {case}");
        }
    }
}
