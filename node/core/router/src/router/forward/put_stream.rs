//! The one gRPC stream on which small puts for all shards go to a peer, which avoids the cost of an
//! RPC for each put.
//!
//! It opens in the background. Until then, or if the peer's release is too old, puts are separate
//! RPCs. Invariant: a put is reported as not sent only if it never entered the stream. Must not
//! know what a response means.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;
use tristream_base::tasks::Tasks;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use crate::router::put_batches::WasSent;

/// How many puts may be queued while flow control blocks the stream.
const WAITING_MAX: usize = 32;
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before the stream is opened again, after it has ended or failed to open.
const PAUSE: Duration = Duration::from_secs(1);

/// The stream to one peer.
pub(super) struct PutStream {
    client: PeerClient<Channel>,
    hello: wire::Hello,
    ids: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether a task is in charge of the stream: it is opening it, reading it, or pausing after a
    /// failure.
    is_tended: bool,
    /// The sender of puts, and when the stream's first message (`Hello`) was sent. It is `None`
    /// unless the stream is open.
    puts: Option<(mpsc::Sender<wire::ForwardedPut>, Instant)>,
    unanswered: BTreeMap<u64, oneshot::Sender<wire::PutResponse>>,
}

/// The right to send one put on an open stream, and to receive its response.
pub(super) struct Turn<'a> {
    stream: &'a PutStream,
    id: u64,
    began: Instant,
    puts: mpsc::Sender<wire::ForwardedPut>,
    answer: oneshot::Receiver<wire::PutResponse>,
}

/// Marks the stream as closed when its reading task ends, even if that task is cancelled.
struct Reading<'a>(&'a PutStream);

impl PutStream {
    pub(super) fn new(client: PeerClient<Channel>, hello: wire::Hello) -> PutStream {
        PutStream { client, hello, ids: AtomicU64::new(0), state: Mutex::default() }
    }

    /// Returns a `Turn` for one put if the stream is open. Otherwise opens the stream in the
    /// background for later puts.
    pub(super) fn turn(self: &Arc<Self>, tasks: &Tasks) -> Option<Turn<'_>> {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_tended, true) {
            tasks.spawn_loop("stream of forwarded puts", self.clone(), PutStream::tend);
        }
        let (puts, began) = state.puts.clone()?;
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let (reply, answer) = oneshot::channel();
        state.unanswered.insert(id, reply);
        Some(Turn { stream: self, id, began, puts, answer })
    }

    async fn tend(self: Arc<Self>) {
        if let Err(status) = self.read().await {
            tracing::debug!(peer = self.hello.to, %status, "no stream for puts: forwarding them as individual calls");
        }
        sleep(PAUSE).await;
        self.state.lock().is_tended = false;
    }

    /// Opens the stream, and passes each response to the put that waits for it, until the stream
    /// ends.
    async fn read(&self) -> Result<(), Status> {
        let (puts, outgoing) = mpsc::channel(WAITING_MAX);
        // This cannot fail, because the channel is new and empty.
        let _ = puts
            .try_send(wire::ForwardedPut { hello: Some(self.hello.clone()), ..Default::default() });
        let mut client = self.client.clone();
        let began = Instant::now();
        let opened =
            timeout(OPEN_TIMEOUT, client.forward_puts(ReceiverStream::new(outgoing))).await;
        let mut answers =
            opened.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
        let _reading = Reading(self);
        self.state.lock().puts = Some((puts, began));
        while let Some(wire::ForwardedAnswer { id, answer }) = answers.message().await? {
            let reply = self.state.lock().unanswered.remove(&id);
            if let Some((reply, answer)) = reply.zip(answer) {
                let _ = reply.send(answer);
            }
        }
        Ok(())
    }
}

impl Turn<'_> {
    /// Sends the put, and waits for its answer until the stream breaks or the time is over.
    pub(super) async fn put(
        mut self,
        mut put: wire::PutRequest,
        until: Instant,
    ) -> Result<wire::PutResponse, WasSent> {
        let room = tokio::select! {
            biased;
            _ = &mut self.answer => None,
            room = timeout_at(until, self.puts.reserve()) => room.ok().and_then(Result::ok),
        };
        put.deadline_ms =
            super::leader_deadline_ms(until.saturating_duration_since(Instant::now()));
        room.ok_or(WasSent(false))?.send(wire::ForwardedPut {
            hello: None,
            id: self.id,
            put: Some(put),
            sent_ms: self.began.elapsed().as_millis() as u64,
        });
        timeout_at(until, &mut self.answer).await.ok().and_then(Result::ok).ok_or(WasSent(true))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.stream.state.lock().unanswered.remove(&self.id);
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.puts = None;
        state.unanswered.clear();
    }
}
