//! Puts the faults between the node and one connection to or from a peer.
//!
//! Bytes pass through a pipe in memory on their way to or from the network; each piece that is read
//! counts as a message. Invariants: messages keep their order; a lost message breaks its
//! connection, since TCP never skips bytes; a partition also holds the end of a connection, but at
//! most for [`END_HELD_MAX`], so that cut connections do not pile up. Must not know which faults
//! are active.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{Faults, Flow};
use crate::net::{Caller, Stream};
use crate::tasks::Kind;

/// Size of the largest message.
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Most bytes that are under way in one direction, like TCP's window; the sender waits with further
/// ones.
const WINDOW_BYTES: usize = 4 << 20;
/// Most messages that are under way in one direction.
const MESSAGES_MAX: usize = 16 << 10;
/// A connection is closed when it has hung on a gray link for this long, so that abandoned ones do
/// not pile up.
const HANG_MAX: Duration = Duration::from_secs(60);
/// How long a partition hides the end of a connection: about as long as keep-alive takes to notice
/// it.
const END_HELD_MAX: Duration = Duration::from_secs(5);

/// One message, and when it is due to arrive.
struct Message {
    due: Instant,
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

/// The sizes of one or more messages, in bytes.
#[derive(Clone, Copy, Default)]
struct Sizes {
    total: usize,
    largest: usize,
}

/// Puts the faults between a connection and the node. Messages meet faults once `caller` names the
/// peer.
pub(super) fn behind_faults(faults: &Faults, outside: Stream, caller: Caller) -> Stream {
    let (inside, handle) = duplex(MESSAGE_BYTES_MAX);
    let work = faults.clone();
    let known = caller.clone();
    // This node knows whom it connects to.
    let is_inbound = caller.zone().is_none();
    faults.inner.tasks.spawn(Kind::Connection, async move {
        let over = CancellationToken::new();
        let link = Link {
            faults: work,
            caller: known,
            is_inbound,
            over: over.clone(),
            early: Mutex::default(),
        };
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
    /// Whether the peer has connected to this node's port.
    is_inbound: bool,
    /// The connection has ended, or a message was lost.
    over: CancellationToken,
    /// What arrived before the caller was known, and has yet to meet a narrow or gray link.
    early: Mutex<Option<Sizes>>,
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
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        while let Ok(size @ 1..) = from.read(&mut buffer).await {
            // An unknown caller's messages pass one at a time, so that few of them are early.
            let room = if self.caller.zone().is_some() { size } else { WINDOW_BYTES };
            let Ok(_room) = window.clone().acquire_many_owned(room as u32).await else { return };
            if self.admit(flow, size).await.is_none() {
                return self.over.cancel();
            }
            // The peer is unknown until the connection's first request is read.
            let delay = match self.caller.zone() {
                Some(zone) => {
                    let lasting = self.faults.zone_delay(zone, flow);
                    self.faults.message_delay(zone, flow).map(|injected| injected + lasting)
                }
                None => Some(Duration::ZERO),
            };
            let Some(delay) = delay else { return self.over.cancel() };
            let due = Instant::now() + delay;
            if messages.send(Message { due, bytes: buffer[..size].to_vec(), _room }).await.is_err()
            {
                return;
            }
        }
    }

    /// Waits until the link has carried a message, and before it the early ones. `None` if it hung
    /// for too long.
    async fn admit(&self, flow: Flow, size: usize) -> Option<()> {
        let mut early = self.early.lock().await;
        let Some(zone) = self.caller.zone() else {
            if flow == Flow::From {
                let Sizes { total, largest } = early.unwrap_or_default();
                *early =
                    Some(Sizes { total: total.saturating_add(size), largest: largest.max(size) });
            }
            return Some(());
        };
        // The lock holds both directions, so that an early request gets no early response.
        if let Some(sizes) = *early {
            self.carry(zone, Flow::From, sizes).await?;
            *early = None;
        }
        drop(early);
        self.carry(zone, flow, Sizes { total: size, largest: size }).await
    }

    async fn carry(&self, zone: &str, flow: Flow, sizes: Sizes) -> Option<()> {
        timeout(HANG_MAX, self.faults.wait_fits(zone, flow, sizes.largest)).await.ok()?;
        self.faults.wait_sent(zone, flow, sizes.total).await;
        Some(())
    }

    async fn give(
        &self,
        mut messages: mpsc::Receiver<Message>,
        mut to: impl AsyncWrite + Unpin,
        flow: Flow,
    ) {
        while let Some(Message { due, bytes, _room }) = messages.recv().await {
            if due > Instant::now() {
                self.faults.wait_until(due).await;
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
            if self.is_inbound {
                self.faults.wait_port_open(zone).await;
            }
            self.faults.wait_open(zone, flow).await;
        }
    }
}
