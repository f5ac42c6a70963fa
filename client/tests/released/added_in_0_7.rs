//! The public items that `tristream_client` gained after release 0.4.0, up to release 0.7.0.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use tonic::transport::Endpoint;
use tristream_client::domain::{
    HashKey, HashKeyRange, NodeId, PartitionKey, SequenceNumber, Shard, ShardId, StoredRecord,
    StreamName, Timestamp,
};
use tristream_client::recording::Note;
use tristream_client::wire::change_access_request::Change;
use tristream_client::wire::issue_token_request::Purpose;
use tristream_client::wire::{
    ClusterStatusResponse, GroupLag, GroupSelector, WorkRequest, WorkResponse,
};
use tristream_client::{
    Access, Aggregate, Batch, BatchId, Client, Commit, Connector, Consumer, Credentials, Cursor,
    Error, Event, GroupOptions, InvalidAggregate, Look, Member, NodeChannel, Onlooker, Options,
    Position, Start, Subscription, UnpackedEvent, UserRecord, wire,
};

use crate::has_type;

implements!(Access: Debug + Clone + Send + Sync);
fn access_new(authority: &str, credentials: Credentials) -> Result<Access, Error> {
    Access::new(authority, credentials)
}
fn access_unverified(credentials: Credentials) -> Result<Access, Error> {
    Access::unverified(credentials)
}
fn access_with_role(it: Access, name: &str) -> Result<Access, Error> {
    Access::with_role(it, name)
}
fn access_credentials(it: &Access) -> &Credentials {
    Access::credentials(it)
}

implements!(NodeChannel: Clone + Debug + Send + Sync);
fn node_channel_lazy(endpoint: &Endpoint, access: Option<Access>) -> NodeChannel {
    NodeChannel::lazy(endpoint, access)
}

implements!(Aggregate: Clone + Debug + Send + Sync);
fn aggregate_is_likely(data: &[u8]) -> bool {
    Aggregate::is_likely(data)
}
fn aggregate_parse(record: &StoredRecord) -> Result<Option<Aggregate>, InvalidAggregate> {
    Aggregate::parse(record)
}
fn aggregate_count(it: &Aggregate) -> usize {
    Aggregate::count(it)
}
fn aggregate_belongs_to(it: &Aggregate, range: HashKeyRange) -> bool {
    Aggregate::belongs_to(it, range)
}
fn aggregate_user_records(it: &Aggregate) -> impl Iterator<Item = UserRecord> + use<> {
    Aggregate::user_records(it)
}

implements!(InvalidAggregate: Clone + Copy + Debug + PartialEq + Eq + std::error::Error + Send + Sync);
fn invalid_aggregate_variants(it: InvalidAggregate) {
    match it {
        InvalidAggregate::Digest => {}
        InvalidAggregate::Message => {}
        _ => {}
    }
}

implements!(UnpackedEvent: Clone + Debug + PartialEq + Eq + Send + Sync);
fn unpacked_event_fields(it: &UnpackedEvent) {
    has_type::<&Event>(&it.event);
    has_type::<&HashKeyRange>(&it.range);
}
fn unpacked_event_user_records(it: &UnpackedEvent) -> impl Iterator<Item = UserRecord> {
    UnpackedEvent::user_records(it)
}

implements!(UserRecord: for<'a> From<&'a StoredRecord> + Clone + Debug + PartialEq + Eq + Send + Sync);
fn user_record_fields(it: &UserRecord) {
    has_type::<&SequenceNumber>(&it.sequence_number);
    has_type::<&u64>(&it.subsequence_number);
    has_type::<&bool>(&it.aggregated);
    has_type::<&Timestamp>(&it.arrival);
    has_type::<&PartitionKey>(&it.partition_key);
    has_type::<&Option<HashKey>>(&it.explicit_hash_key);
    has_type::<&Bytes>(&it.data);
}

fn client_group_lags(it: &Client) -> impl Future<Output = Result<Vec<GroupLag>, Error>> + Send {
    Client::group_lags(it)
}
fn client_job_lags(it: &Client) -> impl Future<Output = Result<Vec<GroupLag>, Error>> + Send {
    Client::job_lags(it)
}
fn client_group_lag(
    it: &Client,
    group: &GroupSelector,
) -> impl Future<Output = Result<Vec<GroupLag>, Error>> + Send {
    Client::group_lag(it, group)
}
fn client_seek_group(
    it: &Client,
    group: &GroupSelector,
    shard: Option<ShardId>,
    to: Start,
) -> impl Future<Output = Result<GroupLag, Error>> + Send {
    Client::seek_group(it, group, shard, to)
}
fn client_delete_group(
    it: &Client,
    group: &GroupSelector,
    force: bool,
) -> impl Future<Output = Result<Vec<String>, Error>> + Send {
    Client::delete_group(it, group, force)
}
fn client_drain(
    it: &Client,
    node: NodeId,
    time: Duration,
) -> impl Future<Output = Result<(), Error>> + Send {
    Client::drain(it, node, time)
}
fn client_remove_node(
    it: &Client,
    name: &str,
    cancel: bool,
) -> impl Future<Output = Result<(), Error>> + Send {
    Client::remove_node(it, name, cancel)
}
fn client_set_move_rate(
    it: &Client,
    bytes_per_second: Option<NonZeroU64>,
) -> impl Future<Output = Result<(), Error>> + Send {
    Client::set_move_rate(it, bytes_per_second)
}
fn client_describe_security(
    it: &Client,
) -> impl Future<Output = Result<wire::DescribeSecurityResponse, Error>> + Send {
    Client::describe_security(it)
}
fn client_set_secrets(
    it: &Client,
    secrets: String,
) -> impl Future<Output = Result<(), Error>> + Send {
    Client::set_secrets(it, secrets)
}
fn client_enforce(it: &Client) -> impl Future<Output = Result<(), Error>> + Send {
    Client::enforce(it)
}
fn client_change_access(
    it: &Client,
    change: Change,
) -> impl Future<Output = Result<wire::ChangeAccessResponse, Error>> + Send {
    Client::change_access(it, change)
}
fn client_list_access(
    it: &Client,
) -> impl Future<Output = Result<wire::ListAccessResponse, Error>> + Send {
    Client::list_access(it)
}
fn client_check_access(
    it: &Client,
    request: wire::CheckAccessRequest,
) -> impl Future<Output = Result<wire::CheckAccessResponse, Error>> + Send {
    Client::check_access(it, request)
}
fn client_issue_token(
    it: &Client,
    purpose: Purpose,
    valid: Duration,
) -> impl Future<Output = Result<wire::IssueTokenResponse, Error>> + Send {
    Client::issue_token(it, purpose, valid)
}
fn client_work(
    it: &Client,
    report: &WorkRequest,
) -> impl Future<Output = Result<WorkResponse, Error>> + Send {
    Client::work(it, report)
}
fn client_connect_secure<A: Into<String>>(
    addresses: impl IntoIterator<Item = A>,
    options: Options,
    access: Access,
) -> Result<Client, Error> {
    Client::connect_secure(addresses, options, access)
}
fn client_access(it: &Client) -> Option<&Access> {
    Client::access(it)
}
fn client_cursor(
    it: &Client,
    stream: &StreamName,
    name: &str,
    start: Start,
) -> impl Future<Output = Result<Cursor, Error>> + Send {
    Client::cursor(it, stream, name, start)
}
fn client_group(
    it: &Client,
    stream: &StreamName,
    name: &str,
) -> impl Future<Output = Result<Member, Error>> + Send {
    Client::group(it, stream, name)
}
fn client_group_with(
    it: &Client,
    stream: &StreamName,
    name: &str,
    options: GroupOptions,
) -> impl Future<Output = Result<Member, Error>> + Send {
    Client::group_with(it, stream, name, options)
}

fn connector_with_resolver<F, Fut>(it: Connector, resolve: F) -> Connector
where
    F: Fn(String) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = io::Result<Vec<String>>> + Send + 'static,
{
    Connector::with_resolver(it, resolve)
}

fn consumer_next_unpacked(
    it: &mut Consumer,
) -> impl Future<Output = Option<Result<UnpackedEvent, Error>>> + Send {
    Consumer::next_unpacked(it)
}

implements!(Cursor: Send + Sync);
fn cursor_fields(it: &Cursor) {
    has_type::<&u64>(&it.instance);
    has_type::<&u64>(&it.generation);
    has_type::<&String>(&it.note);
    has_type::<&BTreeMap<ShardId, Position>>(&it.positions);
}
const _: usize = Cursor::NOTE_BYTES_MAX;
fn cursor_store(
    it: &mut Cursor,
    moves: &[Position],
    note: &str,
) -> impl Future<Output = Result<Commit, Error>> + Send {
    Cursor::store(it, moves, note)
}

implements!(Position: Clone + Copy + Debug + PartialEq + Eq + Send + Sync);
fn position_literal(after: SequenceNumber, is_ended: bool) -> Position {
    Position { after, is_ended }
}
fn position_start_of(shard: &Shard) -> Position {
    Position::start_of(shard)
}
fn position_start(it: Position) -> Start {
    Position::start(it)
}

fn error_is_denied(it: &Error) -> bool {
    Error::is_denied(it)
}

implements!(Batch: Debug + Send + Sync);
fn batch_fields(it: &Batch) {
    has_type::<&BatchId>(&it.id);
    has_type::<&ShardId>(&it.shard);
    has_type::<&HashKeyRange>(&it.range);
    has_type::<&Vec<StoredRecord>>(&it.records);
    has_type::<&usize>(&it.expired);
    has_type::<&u64>(&it.epoch);
    has_type::<&u64>(&it.generation);
}
fn batch_commit(it: Batch) -> impl Future<Output = Result<Commit, Error>> + Send {
    Batch::commit(it)
}
fn batch_is_fenced(it: &Batch) -> bool {
    Batch::is_fenced(it)
}
fn batch_user_records(it: &Batch) -> impl Iterator<Item = UserRecord> {
    Batch::user_records(it)
}

implements!(BatchId: Display + Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord + Hash + Send + Sync);

implements!(Commit: Clone + Copy + Debug + PartialEq + Eq + Send + Sync);
fn commit_variants(it: Commit) {
    match it {
        Commit::Done => {}
        Commit::Fenced => {}
        _ => {}
    }
}

implements!(GroupOptions: Default + Clone + Debug + Send + Sync);
fn group_options_fields(it: &GroupOptions) {
    has_type::<&Start>(&it.start);
    has_type::<&usize>(&it.batch_records_max);
    has_type::<&usize>(&it.batch_bytes_max);
    has_type::<&Duration>(&it.batch_window);
    has_type::<&String>(&it.member_name);
}

implements!(Member: Send + Sync);
fn member_id(it: &Member) -> &str {
    Member::id(it)
}
fn member_shards(it: &Member) -> Vec<ShardId> {
    Member::shards(it)
}
fn member_next(it: &mut Member) -> impl Future<Output = Result<Batch, Error>> + Send {
    Member::next(it)
}

fn look_fields(it: &Look) {
    has_type::<&String>(&it.name);
    has_type::<&bool>(&it.is_removed);
    has_type::<&bool>(&it.is_unavailable);
}

fn onlooker_connect_with(
    addresses: Vec<String>,
    stream: &StreamName,
    access: Option<Access>,
) -> impl Future<Output = Result<Onlooker, Error>> + Send {
    Onlooker::connect_with(addresses, stream, access)
}
fn onlooker_names(it: &Onlooker) -> &[String] {
    Onlooker::names(it)
}
fn onlooker_wants_status(it: &Onlooker) -> bool {
    Onlooker::wants_status(it)
}
fn onlooker_take_status(it: &mut Onlooker, status: ClusterStatusResponse) -> Vec<Note> {
    Onlooker::take_status(it, status)
}

fn subscription_next_unpacked(
    it: &mut Subscription,
) -> impl Future<Output = Result<Option<UnpackedEvent>, Error>> + Send {
    Subscription::next_unpacked(it)
}
