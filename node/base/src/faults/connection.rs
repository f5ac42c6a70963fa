//! Puts the faults between the node and one connection to or from a peer.
//!
//! Bytes pass through a pipe in memory on their way to or from the network; each piece that is read
//! counts as a message. Invariants: messages keep their order; a lost message breaks its
//! connection, since TCP never skips bytes; a partition also holds the end of a connection, but at
//! most for [`END_HELD_MAX`], so that cut connections do not pile up. Must not know which faults
//! are active.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{Faults, Flow};
use crate::net::{Caller, Stream};
use crate::tasks::Kind;

/// Size of the largest message.
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Most messages that are held at a time in one direction; the sender waits with further ones.
const MESSAGES_MAX: usize = 64;
/// How long a partition hides the end of a connection: about as long as keep-alive takes to notice
/// it.
const END_HELD_MAX: Duration = Duration::from_secs(5);

/// One message, and when it is due to arrive.
struct Message {
    due: Instant,
    bytes: BytesMut,
}

/// Puts the faults between a connection and the node. Messages meet faults once `caller` names the
/// peer.
pub(super) fn behind_faults(faults: &Faults, outside: Stream, caller: Caller) -> Stream {
    let (inside, handle) = duplex(MESSAGE_BYTES_MAX);
    let (work, known) = (faults.clone(), caller.clone());
    faults.inner.tasks.spawn(Kind::Connection, async move {
        let over = CancellationToken::new();
        let link = Link { faults: work, caller: known, over: over.clone() };
        let (from_peer, to_peer) = split(outside);
        let (from_node, to_node) = split(handle);
        let both = async {
            tokio::join!(
                link.forward(from_node, to_peer, Flow::To),
                link.forward(from_peer, to_node, Flow::From)
            )
        };
        tokio::select! {
            _ = both => {}
            // Dropping both ends closes the connection for both sides.
            () = over.cancelled() => {}
        }
    });
    Stream::from_caller(inside, caller)
}

/// Both directions of one connection.
struct Link {
    faults: Faults,
    caller: Caller,
    /// The connection has ended, or a message was lost.
    over: CancellationToken,
}

impl Link {
    /// Forwards messages in one direction until a side closes or a message is lost. Then it ends
    /// the connection.
    async fn forward(&self, from: impl AsyncRead + Unpin, to: impl AsyncWrite + Unpin, flow: Flow) {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        tokio::join!(self.take(from, sender, flow), self.give(messages, to, flow));
        self.over.cancel();
    }

    async fn take(
        &self,
        mut from: impl AsyncRead + Unpin,
        messages: mpsc::Sender<Message>,
        flow: Flow,
    ) {
        loop {
            let mut bytes = BytesMut::with_capacity(MESSAGE_BYTES_MAX);
            match from.read_buf(&mut bytes).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
            // The peer is unknown until the connection's first request is read.
            let delay = match self.caller.zone() {
                Some(zone) => self.faults.message_delay(zone, flow),
                None => Some(Duration::ZERO),
            };
            let Some(delay) = delay else { return self.over.cancel() };
            let due = Instant::now() + delay;
            if messages.send(Message { due, bytes }).await.is_err() {
                return;
            }
        }
    }

    async fn give(
        &self,
        mut messages: mpsc::Receiver<Message>,
        mut to: impl AsyncWrite + Unpin,
        flow: Flow,
    ) {
        while let Some(Message { due, bytes }) = messages.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.wait_open(flow).await;
            let written = async {
                to.write_all(&bytes).await?;
                to.flush().await
            };
            if written.await.is_err() {
                return self.over.cancel();
            }
        }
        let _ = timeout(END_HELD_MAX, self.wait_open(flow)).await;
        // Fails if the other side has closed already.
        let _ = to.shutdown().await;
    }

    async fn wait_open(&self, flow: Flow) {
        if let Some(zone) = self.caller.zone() {
            self.faults.wait_open(zone, flow).await;
        }
    }
}
