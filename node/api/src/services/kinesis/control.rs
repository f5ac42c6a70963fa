//! What the operations that change a stream's shards or mode share: when they may, and AWS's texts
//! when they may not (docs/reference/kinesis-api.md, "Changing shards").
//!
//! Invariant: an operation checks all that the view can tell, in AWS's order, before it proposes a
//! change. The metadata group checks again, because two callers may come at the same time, and
//! `Api::refused` gives its refusals the same texts.

use std::sync::Arc;

use tristream_proto::domain::{Shard, ShardId};
use tristream_router as router;
use tristream_state::metadata::{Change, StreamMode, StreamStatus, View};

use super::{Api, CONTROL_DEADLINE, Error, Name, Reply, Stream, shapes};

/// A stream that is about to be changed, and the view that has it, which a quorum confirmed.
pub(super) struct Changeable {
    pub(super) view: Arc<View>,
    pub(super) stream: Stream,
}

impl Changeable {
    /// The stream when its shards may be changed: it is provisioned and ACTIVE.
    pub(super) async fn find(api: &Api, name: &Name) -> Result<Changeable, Error> {
        let Changeable { view, stream } = api.newest(name).await?;
        if stream.mode == StreamMode::OnDemand {
            return Err(on_demand(api, name));
        }
        if stream.status != StreamStatus::Active {
            return Err(api.not_active(name, stream.status));
        }
        Ok(Changeable { view, stream })
    }

    /// A shard of the stream, open or closed.
    pub(super) fn shard(&self, api: &Api, id: ShardId) -> Result<&Shard, Error> {
        self.stream.map.get(id).ok_or_else(|| no_shard(api, &self.stream.name, id.to_string()))
    }

    /// Fails when the shard was split or merged before, or is being split or merged.
    pub(super) fn eligible(&self, api: &Api, shard: &Shard) -> Result<(), Error> {
        if shard.is_open() && self.stream.reshard_of(shard.id).is_none() {
            return Ok(());
        }
        Err(not_eligible(api, &self.stream.name, shard.id))
    }
}

/// Reads a shard's id (docs/reference/kinesis-api.md, "Shard ids"), as AWS before it looks for the
/// stream.
pub(super) fn shard_id(api: &Api, stream: &Name, text: &str) -> Result<ShardId, Error> {
    ShardId::parse_lenient(text).ok_or_else(|| no_shard(api, stream, text.to_owned()))
}

fn no_shard(api: &Api, stream: &Name, shard: String) -> Error {
    Error::NoShardId { shard, stream: stream.clone(), account: api.account.clone() }
}

fn on_demand(api: &Api, stream: &Name) -> Error {
    Error::Validation(format!(
        "Request is invalid. Stream {stream} under account {} is in On-Demand mode.",
        api.account
    ))
}

fn not_eligible(api: &Api, stream: &Name, shard: ShardId) -> Error {
    Error::InvalidArgument(format!(
        "Shard {shard} in stream {} under account {} has already been merged or split, and thus is \
         not eligible for merging or splitting.",
        stream, api.account
    ))
}

impl Api {
    /// Changes a stream's settings, after all that the view can tell was checked.
    pub(super) async fn change(&self, stream: &Stream, change: Change) -> Result<Reply, Error> {
        match self.streams.change_stream(stream, change, CONTROL_DEADLINE).await {
            Ok(()) => Ok(Reply::default()),
            Err(error) => Err(self.refused(&stream.name, error).await),
        }
    }

    /// The stream, to change it: from a view that a quorum confirms.
    pub(super) async fn newest(&self, name: &Name) -> Result<Changeable, Error> {
        let view = self.streams.confirmed_view().await?;
        let stream = name.find(&view).ok_or_else(|| self.no_such_stream(name))?;
        Ok(Changeable { view, stream })
    }

    /// Fails when the stream is not ACTIVE.
    pub(super) fn check_active(&self, stream: &Stream) -> Result<(), Error> {
        match stream.status {
            StreamStatus::Active => Ok(()),
            status => Err(self.not_active(&stream.name, status)),
        }
    }

    /// The stream is not ACTIVE, and the operation needs it so.
    pub(super) fn not_active(&self, stream: &Name, status: StreamStatus) -> Error {
        let stream = stream.clone();
        let account = self.account.clone();
        Error::StreamNotActive { stream, account, state: shapes::status(status) }
    }

    /// `more` shards would exceed the limit.
    pub(super) fn shard_limit(&self, open: usize, limit: usize, more: u32) -> Error {
        let account = self.account.clone();
        let region = self.region.clone();
        Error::ShardLimit { account, region, open, limit, more }
    }

    /// The metadata group's refusal of a change of `stream` that the view allowed.
    pub(super) async fn refused(&self, stream: &Name, error: router::Error) -> Error {
        match error {
            router::Error::StreamNotFound(_) => self.no_such_stream(stream),
            router::Error::NotActive(_) => {
                match self.newest(stream).await.map(|found| found.stream.status) {
                    Err(error) => error,
                    // Another change came first, and has ended since.
                    Ok(StreamStatus::Active) => self.not_active(stream, StreamStatus::Updating),
                    Ok(status) => self.not_active(stream, status),
                }
            }
            router::Error::OnDemand(_) => on_demand(self, stream),
            router::Error::NoShard(shard) => no_shard(self, stream, shard.to_string()),
            router::Error::NotEligible(shard) => not_eligible(self, stream, shard),
            router::Error::ShardLimit { open, limit } => self.shard_limit(open, limit, 1),
            other => other.into(),
        }
    }
}
