//! What the operations need from the streams, as a trait: the router implements it in a node,
//! `fake.rs` in tests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tristream_proto::domain::{
    FirstAttempt, HashKey, ReadFrom, Record, RecordPosition, SequenceNumber, Shard, ShardId,
    StreamName,
};
use tristream_proto::wire::ClusterStatusResponse;
use tristream_router::router::{Error, Fresh, Held, NewStream, Portion, Router};
use tristream_state::metadata::{Change, Settings, Stream, StreamMode, View};
use tristream_state::shard::Page;
use tristream_tables::{Call, Response};

/// Streams and their records, wherever they live. Each method is the router's of that name.
pub trait Streams: Send + Sync + 'static {
    /// See [`Router::fresh_view`].
    fn fresh_view(&self) -> BoxFuture<'_, Fresh>;
    /// See [`Router::call_tables`].
    fn call_tables<'a>(
        &'a self,
        call: Call,
        id: Option<&'a str>,
        first_attempt: Option<FirstAttempt>,
    ) -> BoxFuture<'a, Result<Response, Error>>;
    /// See [`Router::confirmed_view`].
    fn confirmed_view(&self) -> BoxFuture<'_, Result<Arc<View>, Error>>;
    /// See [`Router::stream`].
    fn stream<'a>(
        &'a self,
        name: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Arc<Stream>>, Error>>;
    /// See [`Router::create_stream`].
    fn create_stream(
        &self,
        stream: NewStream,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>>;
    /// See [`Router::delete_stream`].
    fn delete_stream<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::put`].
    fn put<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>>;
    /// See [`Router::put_again`].
    fn put_again<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>>;
    /// See [`Router::split_shard`].
    fn split_shard<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        at: HashKey,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::merge_shards`].
    fn merge_shards<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        adjacent: ShardId,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::update_shard_count`].
    fn update_shard_count<'a>(
        &'a self,
        stream: &'a Stream,
        target: u32,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::update_mode`].
    fn update_mode<'a>(
        &'a self,
        stream: &'a Stream,
        mode: StreamMode,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::change_stream`].
    fn change_stream<'a>(
        &'a self,
        stream: &'a Stream,
        change: Change,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`Router::set_commitment`].
    fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>>;
    /// See [`Router::settings_at_first`].
    fn settings_at_first(&self) -> Settings;
    /// Whether this node's replica has a record at or after `from`, without reading one.
    fn has_records_from(&self, _shard: &Shard, _from: RecordPosition) -> bool {
        false
    }
    /// See [`Router::are_encrypted`].
    fn are_encrypted(&self, stream: &Stream, numbers: &[SequenceNumber]) -> bool;
    /// See [`Router::key_in_force`].
    fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str>;
    /// The router, which keeps the metrics for CloudWatch.
    fn router(&self) -> Option<&Router> {
        None
    }

    /// See [`Router::is_starting`].
    fn is_starting(&self) -> bool {
        false
    }
    /// See [`Router::read`].
    fn read<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>>;
    /// See [`Router::read_counted`].
    fn read_counted<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        self.read(shard, from, count_max, bytes_max)
    }
    /// See [`Router::seek`].
    fn seek<'a>(
        &'a self,
        shard: &'a Shard,
        from: ReadFrom,
    ) -> BoxFuture<'a, Result<RecordPosition, Error>>;
    /// See [`Router::watch_view`].
    fn watch_view(&self) -> watch::Receiver<Arc<View>>;
    /// See [`Router::feed`].
    fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> BoxStream<'static, Result<Portion, Error>>;
    /// See [`Router::hold`].
    fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held>;
    /// See [`Router::cluster_status`].
    fn cluster_status(&self) -> BoxFuture<'_, ClusterStatusResponse>;
}

impl Streams for Router {
    fn router(&self) -> Option<&Router> {
        Some(self)
    }

    fn call_tables<'a>(
        &'a self,
        call: Call,
        id: Option<&'a str>,
        first_attempt: Option<FirstAttempt>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(self.call_tables(call, id, first_attempt))
    }

    fn fresh_view(&self) -> BoxFuture<'_, Fresh> {
        Box::pin(Router::fresh_view(self))
    }

    fn confirmed_view(&self) -> BoxFuture<'_, Result<Arc<View>, Error>> {
        Box::pin(Router::confirmed_view(self))
    }

    fn stream<'a>(
        &'a self,
        name: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Arc<Stream>>, Error>> {
        Box::pin(Router::stream(self, name))
    }

    fn create_stream(
        &self,
        stream: NewStream,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Router::create_stream(self, stream, deadline))
    }

    fn delete_stream<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::delete_stream(self, stream, deadline))
    }

    fn put<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        Box::pin(Router::put(self, stream, records, deadline))
    }

    fn put_again<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        Box::pin(Router::put_again(self, stream, records, deadline, throttles_new))
    }

    fn split_shard<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        at: HashKey,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::split_shard(self, stream, shard, at, deadline))
    }

    fn merge_shards<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        adjacent: ShardId,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::merge_shards(self, stream, shard, adjacent, deadline))
    }

    fn update_shard_count<'a>(
        &'a self,
        stream: &'a Stream,
        target: u32,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::update_shard_count(self, stream, target, deadline))
    }

    fn update_mode<'a>(
        &'a self,
        stream: &'a Stream,
        mode: StreamMode,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::update_mode(self, stream, mode, deadline))
    }

    fn change_stream<'a>(
        &'a self,
        stream: &'a Stream,
        change: Change,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(Router::change_stream(self, stream, change, deadline))
    }

    fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Router::set_commitment(self, account, enabled, deadline))
    }

    fn has_records_from(&self, shard: &Shard, from: RecordPosition) -> bool {
        self.local_shard(shard.group).is_some_and(|replica| replica.has_records_from(from))
    }

    fn are_encrypted(&self, stream: &Stream, numbers: &[SequenceNumber]) -> bool {
        Router::are_encrypted(self, stream, numbers)
    }

    fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str> {
        Router::key_in_force(self, stream)
    }

    fn is_starting(&self) -> bool {
        Router::is_starting(self)
    }

    fn settings_at_first(&self) -> Settings {
        Router::settings_at_first(self)
    }

    fn read<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        Box::pin(Router::read(self, shard, from, count_max, bytes_max))
    }

    fn read_counted<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        Box::pin(Router::read_counted(self, shard, from, count_max, bytes_max))
    }

    fn seek<'a>(
        &'a self,
        shard: &'a Shard,
        from: ReadFrom,
    ) -> BoxFuture<'a, Result<RecordPosition, Error>> {
        Box::pin(Router::seek(self, shard, from))
    }

    fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        Router::watch_view(self)
    }

    fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> BoxStream<'static, Result<Portion, Error>> {
        Router::feed(self, stream, shard, position, bytes_max)
    }

    fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held> {
        Router::hold(self, shard, consumer)
    }

    fn cluster_status(&self) -> BoxFuture<'_, ClusterStatusResponse> {
        Box::pin(Router::cluster_status(self))
    }
}
