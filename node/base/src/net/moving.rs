//! A connection that fails when no byte moves on it. HTTP/2's timeout for a ping cannot do that, because on a slow link
//! the ping waits behind the data.
//!
//! Invariant: a write counts only if it had to wait, since a socket's buffer also takes bytes for a dead peer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::Stream;

pub(super) struct Moving {
    inner: Stream,
    interval: Duration,
    timeout: Duration,
    /// The last progress that `timer` does not reflect yet.
    moved: Option<Instant>,
    is_blocked: bool,
    is_pinged: bool,
    timer: Pin<Box<Sleep>>,
}

impl Moving {
    /// The user of the connection must ping after `interval` of silence. Reads fail after a further `timeout`.
    pub(super) fn new(inner: Stream, interval: Duration, timeout: Duration) -> Moving {
        let timer = Box::pin(sleep(interval));
        Moving { inner, interval, timeout, moved: None, is_blocked: false, is_pinged: false, timer }
    }

    fn wrote<T>(&mut self, outcome: Poll<T>) -> Poll<T> {
        if std::mem::replace(&mut self.is_blocked, outcome.is_pending()) && outcome.is_ready() {
            self.moved = Some(Instant::now());
        }
        outcome
    }
}

impl AsyncRead for Moving {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.inner).poll_read(cx, buf) {
            self.moved = Some(Instant::now());
            return Poll::Ready(read);
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let (due, is_pinged) = match self.moved.take() {
                Some(moved) => (moved + self.interval, false),
                None if self.is_pinged => {
                    let why = "the peer neither sends nor receives";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
                }
                // Counted from now, because a process that was paused has not sent its ping yet.
                None => (Instant::now() + self.timeout, true),
            };
            self.is_pinged = is_pinged;
            self.timer.as_mut().reset(due);
        }
    }
}

impl AsyncWrite for Moving {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.wrote(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.wrote(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn it_fails_four_seconds_after_the_last_sign_of_the_peer() {
        for case in 0..24 {
            let (steps, pause, sends) = (case % 4, SECOND * (1 + case % 3), case < 12);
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
                    output.write_u8(0).await.unwrap();
                    sleep(SECOND / 10).await;
                }
            };
            let (begun, mut read) = (Instant::now(), Vec::new());
            tokio::select! {
                _ = futures::future::join(peer, write) => panic!("case {case} never fails"),
                end = input.read_to_end(&mut read) => assert!(end.is_err()),
            }
            assert_eq!(begun.elapsed(), pause * steps + 4 * SECOND, "case {case}");
        }
    }
}
