//! Calls that inspect and maintain consumer groups: KCL applications and native groups alike.
//!
//! A name that selects no group, or several where one is needed, gives `Error::Invalid`.

use tonic::{Response, Status};
use tristream_proto::domain::ShardId;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire::group_admin_client::GroupAdminClient;
use tristream_proto::wire::seek_group_request::To;
use tristream_proto::wire::{self, GroupAdminResponse, GroupLag, GroupSelector};

use super::{Client, answer};
use crate::connections::Route;
use crate::error::{Error, accepted};
use crate::retry::Policy;
use crate::subscription::Start;

#[doc(hidden)]
impl Client {
    /// The lag of every group in all accounts and regions, without the details of each shard.
    pub async fn group_lags(&self) -> Result<Vec<GroupLag>, Error> {
        self.list_lags(wire::ListGroupLagsRequest { only_jobs: false }).await
    }

    /// The lag of the consumer groups that belong to Firehose deliveries and Lambda mappings. Each
    /// has its `job` set.
    pub async fn job_lags(&self) -> Result<Vec<GroupLag>, Error> {
        let mut groups = self.list_lags(wire::ListGroupLagsRequest { only_jobs: true }).await?;
        groups.retain(|group| group.job.is_some());
        Ok(groups)
    }

    async fn list_lags(&self, request: wire::ListGroupLagsRequest) -> Result<Vec<GroupLag>, Error> {
        let response = self.administer(Policy::Always, |mut node| async move {
            node.list_group_lags(request).await
        });
        Ok(response.await?.groups)
    }

    /// The selected groups, with the owner, checkpoint and lag of each shard.
    pub async fn group_lag(&self, group: &GroupSelector) -> Result<Vec<GroupLag>, Error> {
        let response = self.administer(Policy::Always, |mut node| async move {
            node.describe_group_lag(group.clone()).await
        });
        Ok(response.await?.groups)
    }

    /// Moves the checkpoints of one shard or of all shards, and returns the group with the shards
    /// that were moved.
    ///
    /// A seek across a split or merge is refused while workers are active. For a KCL application
    /// the node needs up to 40 s to find out whether any are, so `Options::deadline` must be longer
    /// than its default.
    pub async fn seek_group(
        &self,
        group: &GroupSelector,
        shard: Option<ShardId>,
        to: Start,
    ) -> Result<GroupLag, Error> {
        let to = match to {
            Start::TrimHorizon => To::TrimHorizon(true),
            Start::Latest => To::Latest(true),
            Start::Timestamp(time) => To::AtTimestampMs(time.0),
            Start::At(number) => To::AtSequenceNumber(number.to_string()),
            Start::After(number) => To::AfterSequenceNumber(number.to_string()),
        };
        let request = &wire::SeekGroupRequest {
            group: Some(group.clone()),
            shard_index: shard.map(ShardId::index),
            to: Some(to),
        };
        let response = self.administer(Policy::OnlyWithoutEffect, |mut node| async move {
            node.seek_group(request.clone()).await
        });
        response.await?.groups.pop().ok_or_else(|| Error::Protocol("it has no group".to_owned()))
    }

    /// Deletes a group's checkpoints, and returns the names of the tables that were deleted with
    /// them.
    ///
    /// Without `force` it is refused while workers are active. That check takes as long as in
    /// [`Client::seek_group`].
    pub async fn delete_group(
        &self,
        group: &GroupSelector,
        force: bool,
    ) -> Result<Vec<String>, Error> {
        let request = &wire::DeleteGroupRequest { group: Some(group.clone()), force };
        let response = self.administer(Policy::OnlyWithoutEffect, |mut node| async move {
            node.delete_group(request.clone()).await
        });
        Ok(response.await?.deleted_tables)
    }

    async fn administer<F: Future<Output = Result<Response<GroupAdminResponse>, Status>>>(
        &self,
        policy: Policy,
        call: impl Fn(GroupAdminClient<Route>) -> F,
    ) -> Result<GroupAdminResponse, Error> {
        self.ask_over(policy, |route| {
            let node = GroupAdminClient::new(route);
            let response = call(node.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX));
            async move {
                let mut response = answer(response.await)?;
                accepted(response.refusal.take()).map(|()| response)
            }
        })
        .await
    }
}
