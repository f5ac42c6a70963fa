//! A connection to a peer that only counts what arrives on which stream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tristream_base::disk::FreeSpace;
use tristream_base::members::{Member, Members};
use tristream_base::net::{MemoryNet, Net, Peers};
use tristream_base::tasks::Tasks;
use tristream_log::{Entry, EntryId, EntryKind};
use tristream_proto::wire::raft_server::Raft;

use super::*;
use crate::testing::serve;

#[derive(Clone, Default)]
struct Seen {
    heartbeats: Arc<Mutex<u32>>,
    sessions: Arc<Mutex<BTreeSet<u64>>>,
    /// Whether the peer lacks everything that comes before an entry.
    has_forgotten: Arc<AtomicBool>,
}

impl Seen {
    fn response(&self, append: wire::AppendRequest) -> wire::AppendAnswer {
        let append = convert::from_wire_append(append).expect("an append");
        let last = append.entries.last().map(|entry| entry.log_id);
        convert::to_wire_appended(&match append.prev_log_id {
            Some(id) if self.has_forgotten.load(Ordering::Relaxed) => {
                Err(openraft::raft::AppendError::Conflict { log_id: id, hint: None })
            }
            _ => Ok(last),
        })
    }
}

#[tonic::async_trait]
impl Raft for Seen {
    type ReplicateStream = ReceiverStream<Result<wire::ReplicateAnswer, Status>>;
    type BeatStream = ReceiverStream<Result<wire::ReplicateAnswer, Status>>;
    type FetchCheckpointInPiecesStream = BoxStream<'static, Result<wire::GroupCheckpoint, Status>>;

    #[allow(clippy::disallowed_methods)]
    async fn replicate(
        &self,
        request: Request<Streaming<wire::ReplicateFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let (responses, out) = mpsc::channel(16);
        let seen = self.clone();
        let mut frames = request.into_inner();
        tokio::spawn(async move {
            while let Some(Ok(frame)) = frames.next().await {
                if frame.hello.is_some() {
                    continue;
                }
                let group = frame.group;
                let session = frame.session;
                seen.sessions.lock().insert(session);
                let append = Some(seen.response(frame.append.unwrap_or_default()));
                let _ = responses
                    .send(Ok(wire::ReplicateAnswer {
                        group,
                        session,
                        append,
                        ..Default::default()
                    }))
                    .await;
            }
        });
        Ok(Response::new(ReceiverStream::new(out)))
    }

    #[allow(clippy::disallowed_methods)]
    async fn beat(
        &self,
        request: Request<Streaming<wire::ReplicateFrame>>,
    ) -> Result<Response<Self::BeatStream>, Status> {
        let (responses, out) = mpsc::channel(16);
        let seen = self.clone();
        let mut frames = request.into_inner();
        tokio::spawn(async move {
            while let Some(Ok(frame)) = frames.next().await {
                if frame.hello.is_some() {
                    continue;
                }
                *seen.heartbeats.lock() += 1;
                let group = frame.group;
                let session = frame.session;
                let append = frame.append.unwrap_or_default();
                let append = Some(seen.response(append));
                let _ = responses
                    .send(Ok(wire::ReplicateAnswer {
                        group,
                        session,
                        append,
                        ..Default::default()
                    }))
                    .await;
            }
        });
        Ok(Response::new(ReceiverStream::new(out)))
    }

    async fn fetch_entries(
        &self,
        _: Request<wire::GroupIndexes>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn install_snapshot(
        &self,
        _: Request<wire::GroupSnapshot>,
    ) -> Result<Response<wire::SnapshotAnswer>, Status> {
        Err(Status::unimplemented("no snapshots here"))
    }

    async fn vote(
        &self,
        _: Request<wire::GroupVote>,
    ) -> Result<Response<wire::VoteAnswer>, Status> {
        Err(Status::unimplemented("not asked"))
    }

    async fn pre_vote(
        &self,
        _: Request<wire::GroupVote>,
    ) -> Result<Response<wire::VoteAnswer>, Status> {
        Err(Status::unimplemented("not asked"))
    }

    async fn install_snapshot_in_pieces(
        &self,
        _: Request<Streaming<wire::GroupSnapshot>>,
    ) -> Result<Response<wire::SnapshotAnswer>, Status> {
        Err(Status::unimplemented("not asked"))
    }

    async fn fetch_checkpoint_in_pieces(
        &self,
        _: Request<wire::GroupPosition>,
    ) -> Result<Response<Self::FetchCheckpointInPiecesStream>, Status> {
        Err(Status::unimplemented("not asked"))
    }

    async fn transfer_leader(
        &self,
        _: Request<wire::GroupTransfer>,
    ) -> Result<Response<wire::TransferAnswer>, Status> {
        Err(Status::unimplemented("not asked"))
    }
}

fn append(index: Option<u64>) -> AppendEntriesRequest<Types> {
    let entry = |index| Entry {
        id: EntryId { term: 1, node: NodeId(1), index },
        kind: EntryKind::Command,
        stamp_ms: 0,
        payload: Bytes::from_static(b"x"),
    };
    let entries = index.map(|index| convert::from_log(entry(index)).expect("an entry"));
    AppendEntriesRequest {
        vote: RaftVote::new_committed(1, 1),
        prev_log_id: None,
        leader_commit: None,
        entries: entries.into_iter().collect(),
    }
}

/// A connection from node 1 to a counting node 2.
async fn connections(seen: &Seen) -> Factory {
    let net = MemoryNet::default();
    serve(&net, "az-2:1", seen.clone()).await;
    let member = |node: u64, peer: &str| Member {
        node: NodeId(node),
        name: format!("az-{node}"),
        az: format!("az-{node}"),
        peer: peer.to_owned(),
        kinesis: String::new(),
    };
    let members = Members {
        cluster: "c".to_owned(),
        me: NodeId(1),
        members: vec![member(1, "az-1:1"), member(2, "az-2:1")],
        ..Members::default()
    };
    let net: Arc<dyn Net> = Arc::new(net);
    let peers = Peers::new(&net, &members).expect("peers");
    let transport = Transport::new(
        &peers,
        7,
        crate::health::Thresholds::usual(),
        Duration::ZERO,
        &FreeSpace::new(),
        &Tasks::new(),
    );
    Factory { transport: Arc::new(transport), group: GroupId(5) }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_go_beside_the_stream_and_leave_its_session_alone() {
    let seen = Seen::default();
    let mut factory = connections(&seen).await;
    let mut replication = factory.new_client(2, &()).await;
    let mut heartbeats = factory.new_client(2, &()).await;
    let option = || RPCOption::new(Duration::from_secs(10));

    let (entries, input) = mpsc::channel(4);
    let input = ReceiverStream::new(input);
    let mut responses = replication.stream_append(input, option()).await.expect("a stream");
    for index in 0..3 {
        entries.send(append(Some(index))).await.expect("taken");
        let response = responses.next().await.expect("a response").expect("reached");
        let last = response.expect("appended").expect("an id");
        assert_eq!(convert::entry_id(&last).index, index);
        let once = Box::pin(futures::stream::once(async { append(None) }));
        let mut beats = heartbeats.stream_append(once, option()).await.expect("a stream");
        assert!(matches!(beats.next().await, Some(Ok(Ok(_)))));
        assert!(beats.next().await.is_none());
    }
    assert_eq!(*seen.heartbeats.lock(), 3);
    assert_eq!(seen.sessions.lock().len(), 1, "one session carries the entries");
    drop(entries);
    assert!(responses.next().await.is_none(), "it ends with its input");
}

/// openraft pauses after an error, and asks again at once after any other response.
#[tokio::test(start_paused = true)]
async fn a_peer_that_lacks_acknowledged_entries_counts_as_unreachable() {
    let seen = Seen::default();
    let mut connection = connections(&seen).await.new_client(2, &()).await;
    let mut ask = async |index, prev_log_id| {
        let request = AppendEntriesRequest { prev_log_id, ..append(index) };
        let input = Box::pin(futures::stream::once(async { request }));
        let option = RPCOption::new(Duration::from_secs(10));
        let mut responses = connection.stream_append(input, option).await.expect("a stream");
        responses.next().await.expect("a response")
    };
    let acknowledged = ask(Some(0), None).await.expect("reached").expect("appended");
    assert!(acknowledged.is_some());
    seen.has_forgotten.store(true, Ordering::Relaxed);
    for index in [Some(1), None] {
        let response = ask(index, acknowledged).await;
        assert!(matches!(response, Err(RPCError::Unreachable(_))), "{response:?}");
    }
}
