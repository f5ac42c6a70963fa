//! Sends checkpoints to a peer and fetches them from one, over the `bulk` connection.
//!
//! Invariant: a checkpoint of any size that the log can store arrives. Must not know what is in a
//! state.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tristream_log::EntryId;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire;
use tristream_proto::wire::raft_client::RaftClient;

use super::{Connection, RpcError, call, unreachable};
use crate::convert;
use crate::replication::pieces;
use crate::replication::pieces::PIECE_BYTES;
use crate::snapshot::SnapshotOf;
use crate::types::{RaftVote, Types};

/// What each piece adds to the deadline of a transfer.
const TIME_PER_PIECE: Duration = Duration::from_secs(1);
/// Each timeout doubles the deadline, because the link may be slow. The connection itself detects a
/// dead peer.
const DOUBLINGS_MAX: u32 = 8;
/// What each piece adds to the pause after a failed transfer. Every attempt reads the whole
/// checkpoint from the disk.
const PAUSE_PER_PIECE: Duration = Duration::from_millis(100);

impl Connection {
    /// Sends a snapshot for the peer to install (InstallSnapshot).
    pub(super) async fn send_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf,
        deadline: Duration,
    ) -> Result<SnapshotResponse<Types>, RpcError> {
        let backlog = &self.link()?.backlog;
        let peer = self.transport.liveness.get(self.to);

        let permit = backlog.try_catch_up_permit();
        if let Some(peer) = peer
            && !self.group.is_meta()
            && (permit.is_none() || !peer.health().responds)
        {
            drop(permit);
            backlog.pause(Instant::now(), peer).await;
            return Err(unreachable(
                "the peer is not responding, or other groups are ahead in the queue",
            ));
        }

        let state = snapshot.snapshot.read().await.map_err(unreachable)?;
        let bytes = state.len();
        let more_pieces = (bytes.saturating_sub(1) / PIECE_BYTES) as u32;

        let message = wire::GroupSnapshot {
            group: self.group.0,
            vote: Some(convert::to_wire_vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(convert::to_wire_id),
            state,
            to: self.to.0,
            cluster: self.transport.cluster.clone(),
            state_bytes: 0,
        };
        let mut client = self.bulk_client()?;
        let install = async {
            if more_pieces > 0 {
                client.install_snapshot_in_pieces(pieces::split(message.clone())).await
            } else {
                client.install_snapshot(message.clone()).await
            }
        };

        let deadline = (deadline + TIME_PER_PIECE * more_pieces) * (1 << self.snapshot_timeouts);
        let begun = Instant::now();
        let response = call(deadline, install).await;
        drop((message, permit));
        if begun.elapsed() >= deadline {
            self.snapshot_timeouts = DOUBLINGS_MAX.min(self.snapshot_timeouts + 1);
        }

        if let (Err(error), Some(peer), 1..) = (&response, peer, more_pieces) {
            let mut returns = peer.returns();
            if peer.health().responds {
                let group = self.group;
                let to = self.to;
                tracing::warn!(%group, %to, bytes, %error, "cannot send a checkpoint to a node that needs it; retrying");
            }
            let _ = timeout(PAUSE_PER_PIECE * more_pieces, returns.changed()).await;
        }

        let vote = convert::required_vote(response?.vote.as_ref()).map_err(unreachable)?;
        Ok(SnapshotResponse::new(vote))
    }

    /// Fetches a checkpoint of the peer that covers `index`: its last entry and the state.
    /// `deadline` applies to each piece.
    pub(crate) async fn fetch_checkpoint(
        &self,
        index: u64,
        deadline: Duration,
    ) -> Result<Option<(EntryId, Bytes)>, RpcError> {
        let cluster = self.transport.cluster.clone();
        let position = wire::GroupPosition { group: self.group.0, cluster, index };
        let mut client = self.bulk_client()?;
        let begun = timeout(deadline, client.fetch_checkpoint_in_pieces(position)).await;
        let stream = begun.map_err(unreachable)?.map_err(unreachable)?.into_inner();

        let why = "timed out waiting for the next piece of the checkpoint";
        let late = |_| Err(tonic::Status::deadline_exceeded(why));
        let stream = tokio_stream::StreamExt::timeout(stream, deadline);
        let stream = futures::StreamExt::map(stream, |piece| piece.unwrap_or_else(late));
        let response = pieces::join(std::pin::pin!(stream)).await.map_err(unreachable)?;

        let last = response.last.as_ref().map(convert::from_wire_id);
        Ok(last.map(|last| (convert::entry_id(&last), response.state)))
    }

    pub(super) fn bulk_client(&self) -> Result<RaftClient<Channel>, RpcError> {
        Ok(RaftClient::new(self.link()?.bulk.clone())
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }
}
