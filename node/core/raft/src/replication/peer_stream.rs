//! One pipelined gRPC stream to one peer, shared by all groups: four such streams carry entries;
//! three more, on a connection of their own, the heartbeats, the pulses and the votes.
//!
//! Owns the connection and the sessions on it. Invariants: the responses of a session arrive in
//! order; a session has at most `IN_FLIGHT_MAX` requests in flight, so a slow group never blocks
//! the others; when the connection breaks, every session on it ends with an error. An absent peer
//! costs one connection attempt per `RETRY_AFTER`, however many groups ask. Must not know openraft.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::transport::Channel;
use tristream_base::disk::FreeSpace;
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::raft_client::RaftClient;

use super::ack_tracker::AckTracker;
use crate::convert;
use crate::runtime::queue;

/// How many requests of one session may be in flight.
pub(crate) const IN_FLIGHT_MAX: usize = 16;
/// How many frames, of all sessions, may wait for the connection.
const FRAMES_WAITING_MAX: usize = 64;
/// How long after a failed attempt to connect further attempts fail at once.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How long opening the stream may take.
const OPEN_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Version of the stream's format, sent in its Hello.
pub(crate) const FORMAT: u32 = 1;
/// No session has this id, so it marks a response that belongs to none.
pub(crate) const NO_SESSION: u64 = u64::MAX;

/// What a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// AppendEntries requests with entries: one session per group, with responses in order.
    Entries,
    /// AppendEntries requests without entries, pulses or votes: one session per request.
    Heartbeats,
}

/// A stream to one peer. It is opened when it is first used, and again after it broke.
pub(crate) struct PeerStream {
    lane: Lane,
    peer: NodeId,
    channel: Channel,
    hello: wire::Hello,
    room: FreeSpace,
    ack_tracker: Arc<AckTracker>,
    tasks: Tasks,
    sessions_made: AtomicU64,
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Option<Arc<Connection>>,
    failed_at: Option<Instant>,
}

/// An open stream.
pub(crate) struct Connection {
    frames: mpsc::Sender<wire::ReplicateFrame>,
    /// `None` once the stream broke, so that no new session waits for responses that cannot come.
    sessions: Mutex<Option<HashMap<u64, queue::Sender<Reply>>>>,
}

/// What a session receives.
#[allow(clippy::large_enum_variant, reason = "nearly every reply is a response")]
pub(crate) enum Reply {
    Response(wire::AppendAnswer),
    /// The follower has gained a reader since its last response. At most one of these follows each
    /// response.
    AwaitsCommit,
}

/// A series of requests of one group on the stream. It ends when it is dropped.
pub(crate) struct Session {
    id: u64,
    group: u64,
    pub(crate) connection: Arc<Connection>,
    /// Ends when the stream breaks.
    pub(crate) responses: queue::Receiver<Reply>,
}

impl PeerStream {
    pub(crate) fn new(
        lane: Lane,
        peer: NodeId,
        channel: Channel,
        hello: wire::Hello,
        room: FreeSpace,
        ack_tracker: Arc<AckTracker>,
        tasks: Tasks,
    ) -> Self {
        PeerStream {
            lane,
            peer,
            channel,
            hello,
            room,
            ack_tracker,
            tasks,
            sessions_made: AtomicU64::new(0),
            state: tokio::sync::Mutex::default(),
        }
    }

    /// Begins a session for `group`, opening the stream first where needed.
    pub(crate) async fn session(&self, group: u64) -> Result<Session, String> {
        let connection = self.connection().await?;
        let id = self.sessions_made.fetch_add(1, Ordering::Relaxed);
        let (tx, responses) = queue::channel(2 * IN_FLIGHT_MAX + 1);
        match &mut *connection.sessions.lock() {
            Some(sessions) => sessions.insert(id, tx),
            None => return Err(format!("the stream to node {} just broke", self.peer)),
        };
        Ok(Session { id, group, connection, responses })
    }

    /// Sends one request in a session of its own, and waits for the response. Dropping the future
    /// ends the session.
    pub(crate) async fn ask(
        &self,
        frame: wire::ReplicateFrame,
    ) -> Result<wire::AppendAnswer, String> {
        let mut session = self.session(frame.group).await?;
        let broke = || format!("the stream to node {} broke", self.peer);
        let frame = wire::ReplicateFrame { session: session.id, ..frame };
        session.connection.permit().await.ok_or_else(broke)?.send(frame);
        match session.responses.next().await {
            Some(Reply::Response(response)) => Ok(response),
            _ => Err(broke()),
        }
    }

    async fn connection(&self) -> Result<Arc<Connection>, String> {
        let mut state = self.state.lock().await;
        if let Some(connection) = &state.connection
            && !connection.frames.is_closed()
            && connection.sessions.lock().is_some()
        {
            return Ok(connection.clone());
        }
        state.connection = None;
        if state.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return Err(format!("node {} was not reachable a moment ago", self.peer));
        }
        match tokio::time::timeout(OPEN_TIMEOUT, self.open()).await {
            Ok(Ok(connection)) => {
                state.failed_at = None;
                state.connection = Some(connection.clone());
                tracing::debug!(peer = %self.peer, lane = ?self.lane, "opened a stream to a peer");
                Ok(connection)
            }
            Ok(Err(error)) => {
                state.failed_at = Some(Instant::now());
                Err(error)
            }
            Err(_) => {
                state.failed_at = Some(Instant::now());
                Err(format!("node {} did not respond in time", self.peer))
            }
        }
    }

    async fn open(&self) -> Result<Arc<Connection>, String> {
        let (frames, outgoing) = mpsc::channel(FRAMES_WAITING_MAX);
        let hello = wire::ReplicateFrame { hello: Some(self.hello.clone()), ..Default::default() };
        // The channel is new and has room.
        frames.try_send(hello).map_err(|error| error.to_string())?;

        let mut client = RaftClient::new(self.channel.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let opened = match self.lane {
            Lane::Entries => client.replicate(outgoing).await,
            Lane::Heartbeats => client.beat(outgoing).await,
        };
        let mut incoming = opened.map_err(|status| status.to_string())?.into_inner();

        let sessions = Mutex::new(Some(HashMap::new()));
        let connection = Arc::new(Connection { frames, sessions });

        let reader = Arc::downgrade(&connection);
        let peer = self.peer;
        let room = self.room.clone();
        let ack_tracker = self.ack_tracker.clone();
        self.tasks.spawn(Kind::PeerStream, async move {
            while let Some(response) = incoming.next().await {
                let Some(connection) = reader.upgrade() else { return };
                match response {
                    Ok(response) => {
                        room.heard(peer, response.storage_full);
                        if response.storage_short {
                            room.heard_short(peer);
                        }
                        match response.held.as_ref().map(convert::from_wire_id) {
                            Some(id) => ack_tracker.held(
                                GroupId(response.group),
                                peer,
                                convert::entry_id(&id),
                            ),
                            None => connection.deliver(response),
                        }
                    }
                    Err(status) => {
                        tracing::debug!(%peer, %status, "a stream to a peer broke");
                        break;
                    }
                }
            }

            if let Some(connection) = reader.upgrade() {
                *connection.sessions.lock() = None;
            }
            // Dropping `incoming` ends the call, which closes `frames`: the next session opens a
            // new one.
        });

        Ok(connection)
    }
}

impl Connection {
    /// Waits until the stream can take a frame; `None` when it broke.
    pub(crate) async fn permit(&self) -> Option<mpsc::Permit<'_, wire::ReplicateFrame>> {
        self.frames.reserve().await.ok()
    }

    /// Gives a response to its session. A session has room for all responses that it may wait for;
    /// one without room is broken or dropped, and is removed.
    fn deliver(&self, response: wire::ReplicateAnswer) {
        let mut sessions = self.sessions.lock();
        let Some(sessions) = &mut *sessions else { return };
        let (id, reply) = match response.awaits_commit_in {
            Some(id) => (id, Reply::AwaitsCommit),
            None => (response.session, Reply::Response(response.append.unwrap_or_default())),
        };
        if sessions.get(&id).is_some_and(|session| !session.try_send(reply)) {
            sessions.remove(&id);
        }
    }
}

impl Session {
    /// The frame of one request.
    pub(crate) fn frame(&self, append: wire::AppendRequest) -> wire::ReplicateFrame {
        wire::ReplicateFrame {
            hello: None,
            group: self.group,
            session: self.id,
            append: Some(append),
            ..Default::default()
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(sessions) = &mut *self.connection.sessions.lock() {
            sessions.remove(&self.id);
        }
    }
}
