//! The control calls of native clients: create, delete, split, merge, number of shards, mode.
//!
//! Invariant: a change uses a confirmed view, which has every change that was answered before. Must
//! not decide what may be changed: the metadata group does.

use std::sync::Arc;

use serde_json::Value;
use tristream_operations::Handles;
use tristream_proto::domain::{HashKey, ShardId, StreamName, limits};
use tristream_proto::wire;
use tristream_proto::wire::refusal::Kind;
use tristream_router::Error;
use tristream_services::stream_admin::NewStream;
use tristream_state::metadata::{Stream, StreamMode};

use super::{ClientService, Grant};
use crate::rpc::access::streams::{Age, DELETE};
use crate::rpc::status;

impl ClientService {
    pub(super) async fn create(
        &self,
        grant: &Grant,
        request: wire::CreateStreamRequest,
    ) -> Result<StreamName, wire::Refusal> {
        let (handles, name) = self.streams.new_name(grant, &request.name).await?;
        // Without a quorum, a proposal would end with an unknown outcome. After this refusal the
        // client can ask another node.
        handles.router.confirmed_view().await.map_err(|e| status::of_router(&e))?;

        let stream = NewStream {
            name: name.clone(),
            shard_count: match request.shard_count {
                0 => limits::SHARDS_DEFAULT,
                count => count,
            },
            mode: StreamMode::Provisioned,
            record_bytes_max: limits::RECORD_BYTES_DEFAULT,
            tags: Default::default(),
            settings: handles.admin.settings_at_first(),
        };
        let created = handles.admin.create_stream(stream, self.deadline_default).await;
        created.map(|()| name).map_err(|e| status::of_router(&e))
    }

    pub(super) async fn delete(
        &self,
        grant: &Grant,
        request: wire::DeleteStreamRequest,
    ) -> Result<StreamName, wire::Refusal> {
        let (handles, stream) = self.newest(grant, DELETE, &request.name).await?;
        if let Some(queue) = handles.router.view().queues_of(&stream.name).next() {
            let why = format!(
                "stream {} has the queue {}: delete that first with DeleteQueue",
                stream.name.plain(),
                queue.name
            );
            return Err(status::of_router(&Error::Invalid(why)));
        }
        let deleted = handles.admin.delete_stream(&stream, self.deadline_default).await;
        deleted.map(|()| stream.name.clone()).map_err(|e| status::of_router(&e))
    }

    pub(super) async fn split(
        &self,
        grant: &Grant,
        request: wire::SplitShardRequest,
    ) -> Result<(), wire::Refusal> {
        let (handles, stream) = self.newest(grant, "kinesis:SplitShard", &request.stream).await?;
        let id = ShardId::from(request.shard_index);
        let at = match first_key(&request.new_first_hash_key)? {
            Some(key) => key,
            None => {
                let shard = stream.map.get(id).ok_or_else(|| {
                    status::refusal(Kind::Invalid, format!("stream {} has no {id}", stream.name))
                })?;
                shard.range.middle()
            }
        };
        let split = handles.admin.split_shard(&stream, id, at, self.deadline_default).await;
        split.map_err(|e| status::of_change(&e))
    }

    pub(super) async fn merge(
        &self,
        grant: &Grant,
        request: wire::MergeShardsRequest,
    ) -> Result<(), wire::Refusal> {
        let (handles, stream) = self.newest(grant, "kinesis:MergeShards", &request.stream).await?;
        let [shard, adjacent] = [request.shard_index, request.adjacent_index].map(ShardId::from);
        let merged =
            handles.admin.merge_shards(&stream, shard, adjacent, self.deadline_default).await;
        merged.map_err(|e| status::of_change(&e))
    }

    pub(super) async fn rescale(
        &self,
        grant: &Grant,
        request: wire::UpdateShardCountRequest,
    ) -> Result<(), wire::Refusal> {
        if request.target == 0 {
            return Err(status::refusal(Kind::Invalid, "a stream must have at least one shard"));
        }
        let (handles, stream) =
            self.newest(grant, "kinesis:UpdateShardCount", &request.stream).await?;
        let target = request.target;
        let scaled = handles.admin.update_shard_count(&stream, target, self.deadline_default).await;
        scaled.map_err(|e| status::of_change(&e))
    }

    pub(super) async fn set_mode(
        &self,
        grant: &Grant,
        request: wire::UpdateStreamModeRequest,
    ) -> Result<(), wire::Refusal> {
        let (handles, stream) =
            self.newest(grant, "kinesis:UpdateStreamMode", &request.stream).await?;
        let mode = if request.on_demand { StreamMode::OnDemand } else { StreamMode::Provisioned };
        if stream.mode == mode {
            return Ok(());
        }
        let changed = handles.admin.update_mode(&stream, mode, self.deadline_default).await;
        changed.map_err(|e| status::of_change(&e))
    }

    /// The stream from a confirmed view, as a change needs it.
    pub(super) async fn newest(
        &self,
        grant: &Grant,
        action: &'static str,
        name: &str,
    ) -> Result<(Arc<Handles>, Arc<Stream>), wire::Refusal> {
        Ok(self.streams.find(grant, action, name, Age::Confirmed).await?.resource)
    }
}

/// The answer to a change.
pub(super) fn answer(
    grant: &Grant,
    parameters: Value,
    done: Result<(), wire::Refusal>,
) -> tonic::Response<wire::ChangeStreamResponse> {
    tonic::Response::new(wire::ChangeStreamResponse { refusal: audited(grant, parameters, done) })
}

/// Audits the outcome of a change, and returns its refusal.
pub(super) fn audited(
    grant: &Grant,
    parameters: Value,
    done: Result<(), wire::Refusal>,
) -> Option<wire::Refusal> {
    grant.finish(parameters, done.as_ref().err());
    done.err()
}

/// The first key of the second child, if the client named one.
fn first_key(bytes: &[u8]) -> Result<Option<HashKey>, wire::Refusal> {
    match bytes.len() {
        0 => Ok(None),
        _ => match bytes.try_into() {
            Ok(bytes) => Ok(Some(HashKey(u128::from_be_bytes(bytes)))),
            Err(_) => Err(status::refusal(Kind::Invalid, "a hash key must have 16 bytes")),
        },
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::HashKeyRange;

    use super::*;

    fn range(first: u128, last: u128) -> HashKeyRange {
        HashKeyRange { first: HashKey(first), last: HashKey(last) }
    }

    #[test]
    fn a_split_without_a_key_halves_the_range() {
        assert_eq!(range(0, u128::MAX).middle(), HashKey(1 << 127));
        assert_eq!(range(1 << 127, u128::MAX).middle(), HashKey(3 << 126));
        assert_eq!(range(10, 12).middle(), HashKey(12));
        assert_eq!(range(10, 11).middle(), HashKey(11));
        assert_eq!(range(u128::MAX, u128::MAX).middle(), HashKey(u128::MAX));
    }

    #[test]
    fn a_hash_key_has_sixteen_bytes_or_none() {
        assert_eq!(first_key(&[]), Ok(None));
        assert_eq!(first_key(&(7u128 << 99).to_be_bytes()), Ok(Some(HashKey(7 << 99))));
        assert_eq!(first_key(&[1, 2]).expect_err("short").kind(), Kind::Invalid);
        assert_eq!(first_key(&[0; 17]).expect_err("long").kind(), Kind::Invalid);
    }
}
