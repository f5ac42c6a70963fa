//! What the operations need from the streams, as a trait: a node's handles implement it, and
//! `fake.rs` does in tests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tristream_operations::Handles;
use tristream_proto::domain::{
    HashKey, ReadFrom, Record, RecordPosition, SequenceNumber, Shard, ShardId, StreamName,
};
use tristream_proto::wire::ClusterStatusResponse;
use tristream_router::{Error, Fresh, Held, Portion};
use tristream_services::stream_admin::NewStream;
use tristream_state::metadata::{Attempt, Change, Settings, Stream, StreamMode, View};
use tristream_state::shard::Page;

/// Streams and their records, wherever they live. Most methods are those of one of the
/// [`Handles`].
pub trait Streams: Send + Sync + 'static {
    /// See `Router::fresh_view`.
    fn fresh_view(&self) -> BoxFuture<'_, Fresh>;
    /// See `Router::confirmed_view`.
    fn confirmed_view(&self) -> BoxFuture<'_, Result<Arc<View>, Error>>;
    /// See `Router::stream`.
    fn stream<'a>(
        &'a self,
        name: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Arc<Stream>>, Error>>;
    /// See `StreamAdmin::create_stream`.
    fn create_stream(
        &self,
        stream: NewStream,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>>;
    /// See `StreamAdmin::delete_stream`.
    fn delete_stream<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::delete_stream_without_consumers`.
    fn delete_stream_without_consumers<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `Puts::put`.
    fn put<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>>;
    /// See `Puts::put_again`.
    fn put_again<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>>;
    /// See `StreamAdmin::split_shard`.
    fn split_shard<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        at: HashKey,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::merge_shards`.
    fn merge_shards<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        adjacent: ShardId,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::update_shard_count`.
    fn update_shard_count<'a>(
        &'a self,
        stream: &'a Stream,
        target: u32,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::update_mode`.
    fn update_mode<'a>(
        &'a self,
        stream: &'a Stream,
        mode: StreamMode,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::change_stream`.
    fn change_stream<'a>(
        &'a self,
        stream: &'a Stream,
        change: Change,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See `StreamAdmin::set_commitment`.
    fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>>;
    /// See `StreamAdmin::settings_at_first`.
    fn settings_at_first(&self) -> Settings;
    /// Whether this node's replica has a record at or after `from`, without reading one.
    fn has_records_from(&self, shard: &Shard, from: RecordPosition) -> bool;
    /// See `StreamAdmin::are_encrypted`.
    fn are_encrypted(&self, stream: &Stream, numbers: &[SequenceNumber]) -> bool;
    /// See `StreamAdmin::key_in_force`.
    fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str>;
    /// See `Router::is_starting`.
    fn is_starting(&self) -> bool;
    /// See `Router::with_round_trips`.
    fn with_round_trips(&self, time: Duration) -> Duration;
    /// See `StreamAdmin::for_attempt`.
    fn for_attempt(self: Arc<Self>, attempt: Attempt) -> Arc<dyn Streams>;
    /// See `Router::end_attempts`.
    fn end_attempts(
        &self,
        attempt: Attempt,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>>;
    /// See `Reads::read`.
    fn read<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>>;
    /// See `Reads::read_counted`.
    fn read_counted<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>>;
    /// See `Reads::seek`.
    fn seek<'a>(
        &'a self,
        shard: &'a Shard,
        from: ReadFrom,
    ) -> BoxFuture<'a, Result<RecordPosition, Error>>;
    /// See `Router::watch_view`.
    fn watch_view(&self) -> watch::Receiver<Arc<View>>;
    /// See `Reads::feed`.
    fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> BoxStream<'static, Result<Portion, Error>>;
    /// See `Reads::hold`.
    fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held>;
    /// See `Monitoring::cluster_status`.
    fn cluster_status(&self) -> BoxFuture<'_, ClusterStatusResponse>;
}

impl Streams for Handles {
    fn for_attempt(self: Arc<Self>, attempt: Attempt) -> Arc<dyn Streams> {
        Arc::new(Handles { admin: self.admin.for_attempt(attempt), ..Handles::clone(&self) })
    }

    fn end_attempts(
        &self,
        attempt: Attempt,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.router.end_attempts(attempt, deadline))
    }

    fn with_round_trips(&self, time: Duration) -> Duration {
        self.router.with_round_trips(time)
    }

    fn delete_stream_without_consumers<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.delete_stream_without_consumers(stream, deadline))
    }

    fn fresh_view(&self) -> BoxFuture<'_, Fresh> {
        Box::pin(self.router.fresh_view())
    }

    fn confirmed_view(&self) -> BoxFuture<'_, Result<Arc<View>, Error>> {
        Box::pin(self.router.confirmed_view())
    }

    fn stream<'a>(
        &'a self,
        name: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Arc<Stream>>, Error>> {
        Box::pin(self.router.stream(name))
    }

    fn create_stream(
        &self,
        stream: NewStream,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.admin.create_stream(stream, deadline))
    }

    fn delete_stream<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.delete_stream(stream, deadline))
    }

    fn put<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        Box::pin(self.puts.put(stream, records, deadline))
    }

    fn put_again<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        Box::pin(self.puts.put_again(stream, records, deadline, throttles_new))
    }

    fn split_shard<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        at: HashKey,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.split_shard(stream, shard, at, deadline))
    }

    fn merge_shards<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        adjacent: ShardId,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.merge_shards(stream, shard, adjacent, deadline))
    }

    fn update_shard_count<'a>(
        &'a self,
        stream: &'a Stream,
        target: u32,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.update_shard_count(stream, target, deadline))
    }

    fn update_mode<'a>(
        &'a self,
        stream: &'a Stream,
        mode: StreamMode,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.update_mode(stream, mode, deadline))
    }

    fn change_stream<'a>(
        &'a self,
        stream: &'a Stream,
        change: Change,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.admin.change_stream(stream, change, deadline))
    }

    fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.admin.set_commitment(account, enabled, deadline))
    }

    fn has_records_from(&self, shard: &Shard, from: RecordPosition) -> bool {
        self.router.local_shard(shard.group).is_some_and(|replica| replica.has_records_from(from))
    }

    fn are_encrypted(&self, stream: &Stream, numbers: &[SequenceNumber]) -> bool {
        self.admin.are_encrypted(stream, numbers)
    }

    fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str> {
        self.admin.key_in_force(stream)
    }

    fn is_starting(&self) -> bool {
        self.router.is_starting()
    }

    fn settings_at_first(&self) -> Settings {
        self.admin.settings_at_first()
    }

    fn read<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        Box::pin(self.reads.read(shard, from, count_max, bytes_max))
    }

    fn read_counted<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        Box::pin(self.reads.read_counted(shard, from, count_max, bytes_max))
    }

    fn seek<'a>(
        &'a self,
        shard: &'a Shard,
        from: ReadFrom,
    ) -> BoxFuture<'a, Result<RecordPosition, Error>> {
        Box::pin(self.reads.seek(shard, from))
    }

    fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.router.watch_view()
    }

    fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> BoxStream<'static, Result<Portion, Error>> {
        self.reads.feed(stream, shard, position, bytes_max)
    }

    fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held> {
        self.reads.hold(shard, consumer)
    }

    fn cluster_status(&self) -> BoxFuture<'_, ClusterStatusResponse> {
        Box::pin(self.monitoring.cluster_status())
    }
}
