//! The connections of one client, which can be held up while those of other clients on its host
//! work.
//!
//! Invariant: bytes are delayed and never lost, as in TCP across a partition that heals. Must not
//! know what is sent.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tristream_client::Connection;

/// Clones are the same link. While it is cut, it has the tasks that wait for it.
#[derive(Clone, Default)]
pub struct Link(Arc<Mutex<Option<Vec<Waker>>>>);

impl Link {
    pub(super) fn cut(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub(super) fn heal(&self) {
        let waiting = self.0.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Puts a connection on this link.
    pub fn carry(&self, connection: Connection) -> Connection {
        Box::new(Carried { link: self.clone(), connection })
    }
}

struct Carried {
    link: Link,
    connection: Connection,
}

impl Carried {
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        act: impl FnOnce(Pin<&mut Connection>, &mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if let Some(waiting) = &mut *self.link.0.lock() {
            waiting.push(context.waker().clone());
            return Poll::Pending;
        }
        act(Pin::new(&mut self.connection), context)
    }
}

impl AsyncRead for Carried {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().poll(context, |it, context| it.poll_read(context, buffer))
    }
}

impl AsyncWrite for Carried {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll(context, |it, context| it.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(context, |it, context| it.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(context, |it, context| it.poll_shutdown(context))
    }
}
