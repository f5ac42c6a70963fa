//! The calls to other nodes that joins, moves, drains and remote replicas need. All of them may be
//! repeated after any failure.

use std::time::Duration;

use anyhow::anyhow;
use tristream_base::members::Member;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::archiver_client::ArchiverClient;
use tristream_proto::wire::backup_client::BackupClient;
use tristream_proto::wire::operator_client::OperatorClient;
use tristream_proto::wire::refusal::Kind;

use super::{AttemptError, Forward, bounded, peer_client, refused, refused_repeatable, repeatable};
use crate::router::Error;

/// How long a page may take to arrive while its bytes move. The largest record needs 9 s at 10
/// Mbit/s.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(20);

impl Forward {
    /// Probes whichever node is at the address of `member`.
    pub(crate) async fn probe_at(
        &self,
        member: &Member,
        left: Duration,
    ) -> Option<wire::ProbeResponse> {
        let mut client = peer_client(self.peers.at_address_of(member).ok()?);
        let asked = client.probe(bounded(wire::ProbeRequest::default(), left));
        repeatable(&member.name, asked, left).await.ok()
    }

    pub(crate) async fn join(
        &self,
        node: NodeId,
        request: wire::JoinRequest,
        left: Duration,
    ) -> Result<wire::JoinResponse, AttemptError> {
        let mut client = self.peer(node)?;
        repeatable(self.zone(node), client.join(bounded(request, left)), left).await
    }

    pub(crate) async fn inspect(
        &self,
        node: NodeId,
        request: wire::InspectRequest,
        left: Duration,
    ) -> Result<wire::InspectResponse, AttemptError> {
        let mut client = self.peer(node)?;
        repeatable(self.zone(node), client.inspect(bounded(request, left)), left).await
    }

    pub(crate) async fn traffic(
        &self,
        node: NodeId,
        request: wire::GetTrafficRequest,
        left: Duration,
    ) -> Result<wire::GetTrafficResponse, AttemptError> {
        let mut client = self.peer(node)?;
        repeatable(self.zone(node), client.get_traffic(bounded(request, left)), left).await
    }

    pub(crate) async fn cut_shards(
        &self,
        node: NodeId,
        request: wire::CutShardsRequest,
        left: Duration,
    ) -> anyhow::Result<wire::CutShardsResponse> {
        let channel =
            self.peers.requests(node).ok_or_else(|| anyhow!("node {node} is not a member"))?;
        let response = ArchiverClient::new(channel).cut_shards(bounded(request, left)).await;
        response
            .map(|it| it.into_inner())
            .map_err(|status| anyhow!("{}: {}", self.zone(node), status.message()))
    }

    pub(crate) async fn export_tables(
        &self,
        node: NodeId,
        left: Duration,
    ) -> anyhow::Result<bytes::Bytes> {
        let channel =
            self.peers.requests(node).ok_or_else(|| anyhow!("node {node} is not a member"))?;
        let mut client =
            BackupClient::new(channel).max_decoding_message_size(tristream_log::PAYLOAD_BYTES_MAX);
        let response = client.tables(bounded(wire::BackupTablesRequest::default(), left)).await;
        response
            .map(|it| it.into_inner().rows)
            .map_err(|status| anyhow!("{}: {}", self.zone(node), status.message()))
    }

    pub(crate) async fn step_move(
        &self,
        node: NodeId,
        request: wire::StepMoveRequest,
        left: Duration,
    ) -> Result<wire::StepMoveResponse, AttemptError> {
        let mut client = self.peer(node)?;
        let asked = client.step_move(bounded(request, left));
        let response = repeatable(self.zone(node), asked, left).await?;
        refused_repeatable(response.refusal.as_ref())?;
        Ok(response)
    }

    pub(crate) async fn read_shard(
        &self,
        node: NodeId,
        request: wire::ReadShardRequest,
        left: Duration,
    ) -> Result<wire::ReadShardResponse, AttemptError> {
        let mut client = self.peer(node)?;
        let asked = client.read_shard(bounded(request, left));
        // The request's own deadline ends when the response begins.
        let response = repeatable(self.zone(node), asked, left + TRANSFER_TIME_MAX).await?;
        if let Some(refusal) = &response.refusal
            && refusal.kind() == Kind::Throttled
            && request.is_counted
        {
            return Err(AttemptError::Final(Error::Throttled(refusal.message.clone())));
        }
        refused_repeatable(response.refusal.as_ref())?;
        Ok(response)
    }

    pub(crate) async fn seek_shard(
        &self,
        node: NodeId,
        request: wire::SeekShardRequest,
        left: Duration,
    ) -> Result<wire::SeekShardResponse, AttemptError> {
        let mut client = self.peer(node)?;
        let asked = client.seek_shard(bounded(request, left));
        let response = repeatable(self.zone(node), asked, left).await?;
        refused_repeatable(response.refusal.as_ref())?;
        Ok(response)
    }

    pub(crate) async fn drain(
        &self,
        request: wire::DrainRequest,
        left: Duration,
    ) -> Result<(), AttemptError> {
        let node = NodeId(request.node);
        let mut client = OperatorClient::new(self.channel(node)?);
        let asked = client.drain(bounded(request, left));
        refused(repeatable(self.zone(node), asked, left).await?.refusal)
    }
}
