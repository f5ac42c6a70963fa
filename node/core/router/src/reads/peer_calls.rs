//! The calls to other nodes that reads make. All of them may be repeated after any failure.

use std::time::Duration;

use futures::FutureExt;
use tokio::time::timeout;
use tonic::{Request, Status};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::refusal::Kind;

use super::subscription_claim::{Claim, Lost};
use crate::forward::{Forward, bounded, describe_failure, refused_repeatable, repeatable, silent};
use crate::{AttemptError, Error};

/// How long a page may take to arrive while its bytes move. The largest record needs 9 s at 10
/// Mbit/s.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(20);

impl Forward {
    /// Charges a read to the quota at the shard's leader. If the quota is used up, returns how long
    /// to wait.
    pub(super) async fn admit_read(
        &self,
        node: NodeId,
        group: GroupId,
        bytes: u64,
        left: Duration,
    ) -> Result<Option<Duration>, AttemptError> {
        let mut client = self.peer(node)?;
        let request = wire::AdmitReadRequest { group: group.0, bytes };
        let answer =
            repeatable(self.zone(node), client.admit_read(bounded(request, left)), left).await?;
        Ok(answer.refused.then(|| Duration::from_millis(answer.wait_ms.into())))
    }

    /// Registers a consumer's subscription at the shard's leader, and keeps the RPC open while the
    /// subscription holds that claim. Returns `None` if another subscription has taken the claim,
    /// or else a future that tells when it is lost.
    pub(super) async fn hold(
        &self,
        node: NodeId,
        claim: Claim,
        left: Duration,
    ) -> Result<Option<Lost>, AttemptError> {
        let mut client = self.peer(node)?;

        // The request has no deadline, because that would also end the stream of responses.
        let ask = async {
            let answers = client.hold_subscription(Request::new(claim.into())).await?;
            let mut answers = answers.into_inner();
            Ok::<_, Status>((answers.message().await?, answers))
        };

        let (first, mut answers) = match timeout(left, ask).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(status)) => {
                return Err(AttemptError::retry(describe_failure(self.zone(node), &status)));
            }
            Err(_) => return Err(AttemptError::retry(silent(self.zone(node)))),
        };

        let no_response = || AttemptError::retry(format!("{} did not respond", self.zone(node)));
        let first = first.ok_or_else(no_response)?;
        refused_repeatable(first.refusal.as_ref())?;

        let lost = async move { matches!(answers.message().await, Ok(Some(news)) if news.taken) };
        Ok((!first.taken).then(|| lost.boxed()))
    }

    pub(super) async fn inspect(
        &self,
        node: NodeId,
        request: wire::InspectRequest,
        left: Duration,
    ) -> Result<wire::InspectResponse, AttemptError> {
        let mut client = self.peer(node)?;
        repeatable(self.zone(node), client.inspect(bounded(request, left)), left).await
    }

    pub(super) async fn read_shard(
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

    pub(super) async fn seek_shard(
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
}
