//! Kinesis Data Streams: one file for each operation, which works on values without an encoding.
//!
//! An operation converts its members, checks the model's constraints, and then its own rules, in
//! AWS's order (docs/reference/kinesis-api.md, "Order of checks"). Invariant: an operation looks
//! nothing up, let alone changes it, before the whole request is well formed. Only `request.rs`,
//! `put_body.rs` and `events.rs` know HTTP and encodings, and only `exception.rs` knows the names
//! of exceptions. Must not know where a shard is stored.
//!
//! # To add an operation
//!
//! `UpdateStreamMode` is an example for all of these steps.
//!
//! 1. Write `OPERATION.rs`, whose `run` takes the members, checks them, and calls `Api::streams`. A
//!    new kind of error is a variant in `error.rs` with a row in `exception.rs`.
//! 2. Declare the module in this file, and complete its row in `OPERATIONS`, whose `Target` says
//!    what policies see.
//! 3. Add it to `MODEL` in `tests.rs`, raise the number of operations in
//!    `docs/reference/kinesis-api.md`, and update `docs/reference/limits.md`.
//! 4. Test it over a socket in `http/tests/`, with the streams of `fake.rs`, and with an AWS SDK
//!    and a cluster in `cluster-tests/blackbox/tests/processes/operations.rs`.
//!
//! If it needs something from a stream that no operation has needed yet:
//!
//! 5. Add a method to `Streams` in `streams.rs`. `StreamAdmin` or `Reads` does the work, and
//!    `fake.rs` imitates it.
//! 6. If it changes the metadata, add a variant to `metadata/command.rs`, its effect to
//!    `metadata/apply/`, and its state to `metadata/view.rs`. Commands and views are stored, so
//!    fields are only added, with a default. An older binary does not know a new command, so
//!    `Command::since` names the cluster version that has it. A new `Outcome` also needs an error
//!    in `router/src/error.rs`, which `control.rs` and `rpc/status.rs` translate.
//!
//! To offer it in the native client too, change `proto/v1/client.proto`, `rpc/client_service.rs`,
//! `client/src/client/control.rs` and the `stream` command.

mod access;
mod address;
mod attempt;
mod backends;
mod call;
mod channels;
mod consumers;
mod control;
mod encryption;
mod error;
mod events;
mod exception;
mod injected;
mod issued_positions;
mod java_date;
mod monitoring;
mod named;
mod page_token;
mod put;
mod put_body;
mod queues;
mod rates;
mod record_lists;
mod request;
mod resource;
mod retention;
mod retried_changes;
pub(crate) mod settled;
mod shapes;
mod streams;
mod subscription;
mod tags;
mod traffic;
mod validate;

mod add_tags_to_stream;
mod create_stream;
mod decrease_stream_retention_period;
mod delete_resource_policy;
mod delete_stream;
mod deregister_stream_consumer;
mod describe_account_settings;
mod describe_limits;
mod describe_stream;
mod describe_stream_consumer;
mod describe_stream_summary;
mod disable_enhanced_monitoring;
mod enable_enhanced_monitoring;
mod get_records;
mod get_resource_policy;
mod get_shard_iterator;
mod increase_stream_retention_period;
mod list_shards;
mod list_stream_consumers;
mod list_streams;
mod list_tags_for_resource;
mod list_tags_for_stream;
mod merge_shards;
mod put_record;
mod put_records;
mod put_resource_policy;
mod register_stream_consumer;
mod remove_tags_from_stream;
mod split_shard;
mod start_stream_encryption;
mod stop_stream_encryption;
mod subscribe_to_shard;
mod tag_resource;
mod untag_resource;
mod update_account_settings;
mod update_max_record_size;
mod update_shard_count;
mod update_stream_mode;
mod update_stream_record_distribution_strategy;
mod update_stream_warm_throughput;

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tristream_aws::{Model, Protocol, partition};
use tristream_base::clock::Clock;
use tristream_base::entropy::Entropy;
use tristream_base::quotas::Calls;
use tristream_proto::domain::limits::HTTP_BODY_BYTES_MAX;
use tristream_proto::domain::{Incarnation, ShardId, TokenKey};
use tristream_state::metadata::StreamStatus;

use self::Work::{Change, OfCall, Plain};
use self::access::Target;
use self::attempt::Attempt;
use self::named::Stream;
use self::queues::{Side, Verb};
use self::retried_changes::{EMPTY, Repeat};
use super::{Attempts, Handler, Service};

pub use backends::{CloudWatch, Queues, Tables};
pub use call::Call;
pub use error::Error;
pub(crate) use events::messages_until;
pub(crate) use injected::LostResponse;
pub use named::Name;
pub use put::Put;
pub use put_body::read as read_put;
pub(crate) use queues::is_receive;
pub use record_lists::Records;
pub use request::{denied, refused, serve};
pub use streams::Streams;
pub use subscription::{Event, Events};
pub use tristream_aws::{BASE64, Members, TextMap, Value};

/// Kinesis.
pub static SERVICE: Service = Service {
    model: MODEL,
    handler: Handler::Custom {
        serve: |request| Box::pin(serve(request)),
        small_responses: &[
            "PutRecord",
            "PutRecords",
            "AcknowledgeQueueRecords",
            "UpdateQueueRecordsVisibility",
        ],
    },
};

const MODEL: Model = Model::new("Kinesis", "kinesis", &[Protocol::Json11, Protocol::Cbor11])
    .with_target_prefix("Kinesis_20131202")
    .with_limits(HTTP_BODY_BYTES_MAX, VALUES_MAX);

/// The most values in one body. The largest request of the model, PutRecords, has about 2,000.
const VALUES_MAX: usize = 65_536;

/// How long a change of the metadata may take. The SDKs wait for 60 s.
const CONTROL_DEADLINE: Duration = Duration::from_secs(10);

/// Everything an operation works with.
#[derive(Clone)]
pub struct Api {
    /// Streams and their records.
    pub streams: Arc<dyn Streams>,
    /// The lease tables, and the jobs in them.
    pub tables: Arc<dyn Tables>,
    /// The queues.
    pub queues: Arc<dyn Queues>,
    /// Counts and reports the traffic.
    pub cloud_watch: Arc<dyn CloudWatch>,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The caller's account, which answers and ARNs carry: 12 digits.
    pub account: String,
    /// The caller's region, which ARNs carry.
    pub region: String,
    /// Whether both are the cluster's own.
    pub is_home: bool,
    /// Seals iterators and pagination tokens; the same on all nodes of the cluster.
    pub token_key: TokenKey,
    /// How long a shard iterator is good for.
    pub iterator_life: Duration,
    /// How long a put may look for a leader and a quorum.
    pub put_deadline: Duration,
    /// Whether a put that a client sends again is stored once.
    pub deduplicate: bool,
    /// Whether to give those answers of AWS, too, that help no client.
    pub aws_quirks: bool,
    /// How often each operation may be called.
    pub calls: Arc<Calls>,
    /// Bytes per second that a registered consumer gets from a shard, if that is limited.
    pub consumer_bytes_per_second: Option<u64>,
}

/// What an operation answers.
#[derive(Debug, Default)]
pub struct Reply {
    /// The output; operations without an output shape answer with an empty body.
    pub output: Option<Members>,
    /// No quorum confirmed the records or the description: there may be newer ones.
    pub stale: bool,
    /// What follows for as long as the client listens, instead of an output.
    pub events: Option<Events>,
}

impl Reply {
    /// A description, which is `stale` unless a quorum has confirmed it.
    fn of_description(output: Members, stale: bool) -> Reply {
        Reply { stale, ..output.into() }
    }
}

/// A stream to describe.
struct Described {
    stream: Stream,
    /// No quorum has confirmed it.
    stale: bool,
}

impl From<Members> for Reply {
    fn from(output: Members) -> Reply {
        Reply { output: Some(output), ..Reply::default() }
    }
}

type Run = for<'a> fn(&'a Api, Members) -> BoxFuture<'a, Result<Reply, Error>>;
type RunCall = for<'a> fn(&'a Api, Members, &'a mut Attempt) -> BoxFuture<'a, Result<Reply, Error>>;

/// An operation of the Kinesis model.
#[derive(Clone, Copy)]
pub struct Operation {
    name: &'static str,
    target: Target,
    work: Work,
}

/// How an operation is carried out.
#[derive(Clone, Copy)]
enum Work {
    Plain(Run),
    /// With the call that the request is an attempt of, so that a retry is not carried out twice.
    OfCall(RunCall),
    /// One change of the metadata, and the reply to a retry that finds it done.
    Change(Run, Repeat),
    /// By `channels::serve`, which also decides on its permissions.
    Channel,
}

/// All operations of the model. The search is linear, so the puts come first.
#[rustfmt::skip]
const OPERATIONS: &[(&str, Target, Work)] = &[
    ("PutRecord", Target::Stream, OfCall(|api, input, call| Box::pin(put_record::run(api, input, call)))),
    ("PutRecords", Target::Stream, OfCall(|api, input, call| Box::pin(put_records::run(api, input, call)))),
    ("AddTagsToStream", Target::Stream, Change(|api, input| Box::pin(add_tags_to_stream::run(api, input)), EMPTY)),
    ("CreateStream", Target::NewStream, Change(|api, input| Box::pin(create_stream::run(api, input)), EMPTY)),
    ("DecreaseStreamRetentionPeriod", Target::Stream, Change(|api, input| Box::pin(decrease_stream_retention_period::run(api, input)), EMPTY)),
    ("DeleteResourcePolicy", Target::Resource, Change(|api, input| Box::pin(delete_resource_policy::run(api, input)), EMPTY)),
    ("DeleteStream", Target::Stream, Change(|api, input| Box::pin(delete_stream::run(api, input)), EMPTY)),
    ("DeregisterStreamConsumer", Target::Consumer, Change(|api, input| Box::pin(deregister_stream_consumer::run(api, input)), EMPTY)),
    ("DescribeAccountSettings", Target::Account, Plain(|api, input| Box::pin(describe_account_settings::run(api, input)))),
    ("DescribeLimits", Target::Account, Plain(|api, input| Box::pin(describe_limits::run(api, input)))),
    ("DescribeStream", Target::Stream, Plain(|api, input| Box::pin(describe_stream::run(api, input)))),
    ("DescribeStreamConsumer", Target::Consumer, Plain(|api, input| Box::pin(describe_stream_consumer::run(api, input)))),
    ("DescribeStreamSummary", Target::Stream, Plain(|api, input| Box::pin(describe_stream_summary::run(api, input)))),
    ("DisableEnhancedMonitoring", Target::Stream, Plain(|api, input| Box::pin(disable_enhanced_monitoring::run(api, input)))),
    ("EnableEnhancedMonitoring", Target::Stream, Plain(|api, input| Box::pin(enable_enhanced_monitoring::run(api, input)))),
    ("GetRecords", Target::Iterator, Plain(|api, input| Box::pin(get_records::run(api, input)))),
    ("GetResourcePolicy", Target::Resource, Plain(|api, input| Box::pin(get_resource_policy::run(api, input)))),
    ("GetShardIterator", Target::Stream, Plain(|api, input| Box::pin(get_shard_iterator::run(api, input)))),
    ("IncreaseStreamRetentionPeriod", Target::Stream, Change(|api, input| Box::pin(increase_stream_retention_period::run(api, input)), EMPTY)),
    ("ListShards", Target::Pages, Plain(|api, input| Box::pin(list_shards::run(api, input)))),
    ("ListStreamConsumers", Target::Pages, Plain(|api, input| Box::pin(list_stream_consumers::run(api, input)))),
    ("ListStreams", Target::Account, Plain(|api, input| Box::pin(list_streams::run(api, input)))),
    ("ListTagsForResource", Target::Resource, Plain(|api, input| Box::pin(list_tags_for_resource::run(api, input)))),
    ("ListTagsForStream", Target::Stream, Plain(|api, input| Box::pin(list_tags_for_stream::run(api, input)))),
    ("MergeShards", Target::Stream, Change(|api, input| Box::pin(merge_shards::run(api, input)), EMPTY)),
    ("PutResourcePolicy", Target::Resource, Change(|api, input| Box::pin(put_resource_policy::run(api, input)), EMPTY)),
    ("RegisterStreamConsumer", Target::Stream, Change(|api, input| Box::pin(register_stream_consumer::run(api, input)), register_stream_consumer::repeat)),
    ("RemoveTagsFromStream", Target::Stream, Change(|api, input| Box::pin(remove_tags_from_stream::run(api, input)), EMPTY)),
    ("SplitShard", Target::Stream, Change(|api, input| Box::pin(split_shard::run(api, input)), EMPTY)),
    ("StartStreamEncryption", Target::Stream, Plain(|api, input| Box::pin(start_stream_encryption::run(api, input)))),
    ("StopStreamEncryption", Target::Stream, Plain(|api, input| Box::pin(stop_stream_encryption::run(api, input)))),
    ("SubscribeToShard", Target::Consumer, Plain(|api, input| Box::pin(subscribe_to_shard::run(api, input)))),
    ("TagResource", Target::Resource, Change(|api, input| Box::pin(tag_resource::run(api, input)), EMPTY)),
    ("UntagResource", Target::Resource, Change(|api, input| Box::pin(untag_resource::run(api, input)), EMPTY)),
    ("UpdateAccountSettings", Target::Account, Plain(|api, input| Box::pin(update_account_settings::run(api, input)))),
    ("UpdateMaxRecordSize", Target::Stream, Change(|api, input| Box::pin(update_max_record_size::run(api, input)), EMPTY)),
    ("UpdateShardCount", Target::Stream, Change(|api, input| Box::pin(update_shard_count::run(api, input)), update_shard_count::repeat)),
    ("UpdateStreamMode", Target::Stream, Plain(|api, input| Box::pin(update_stream_mode::run(api, input)))),
    ("UpdateStreamRecordDistributionStrategy", Target::Stream, Change(|api, input| Box::pin(update_stream_record_distribution_strategy::run(api, input)), EMPTY)),
    ("UpdateStreamWarmThroughput", Target::Stream, Plain(|api, input| Box::pin(update_stream_warm_throughput::run(api, input)))),
    ("AcknowledgeDeadLetterQueueRecords", Target::QueueRecords, Plain(|api, input| Box::pin(queues::settle(api, input, Side::Dead, Verb::Acknowledge)))),
    ("AcknowledgeQueueRecords", Target::QueueRecords, Plain(|api, input| Box::pin(queues::settle(api, input, Side::Live, Verb::Acknowledge)))),
    ("CreateChannel", Target::Account, Work::Channel),
    ("CreateQueue", Target::NewQueue, Change(|api, input| Box::pin(queues::create(api, input)), queues::repeat_creation)),
    ("DeleteChannel", Target::Account, Work::Channel),
    ("DeleteQueue", Target::Queue, Change(|api, input| Box::pin(queues::delete(api, input)), EMPTY)),
    ("DescribeChannel", Target::Account, Work::Channel),
    ("DescribeQueue", Target::Queue, Plain(|api, input| Box::pin(queues::describe(api, input)))),
    ("ListChannels", Target::Account, Work::Channel),
    ("ListQueues", Target::Account, Plain(|api, input| Box::pin(queues::list(api, input)))),
    ("ReceiveDeadLetterQueueRecords", Target::QueueRecords, Plain(|api, input| Box::pin(queues::receive(api, input, Side::Dead)))),
    ("ReceiveQueueRecords", Target::QueueRecords, Plain(|api, input| Box::pin(queues::receive(api, input, Side::Live)))),
    ("RestoreDeadLetterQueueRecords", Target::QueueRecords, Plain(|api, input| Box::pin(queues::settle(api, input, Side::Dead, Verb::Restore)))),
    ("UpdateChannel", Target::Account, Work::Channel),
    ("UpdateDeadLetterQueueRecordsVisibility", Target::QueueRecords, Plain(|api, input| Box::pin(queues::settle(api, input, Side::Dead, Verb::Hide)))),
    ("UpdateQueue", Target::Queue, Change(|api, input| Box::pin(queues::update(api, input)), queues::repeat_update)),
    ("UpdateQueueRecordsVisibility", Target::QueueRecords, Plain(|api, input| Box::pin(queues::settle(api, input, Side::Live, Verb::Hide)))),
];

impl Operation {
    /// The operation of this name, if the model has one.
    pub fn named(name: &str) -> Option<Operation> {
        let &(name, target, work) = OPERATIONS.iter().find(|(known, ..)| *known == name)?;
        Some(Operation { name, target, work })
    }

    /// Its name in the model.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Carries it out for a request that is an attempt of `call`.
    pub async fn run(self, api: &Api, input: Members, call: Call) -> Result<Reply, Error> {
        self.attempt(api, input, &mut Attempt::new(api, call, Attempts::default())).await
    }

    async fn attempt(
        self,
        api: &Api,
        input: Members,
        attempt: &mut Attempt,
    ) -> Result<Reply, Error> {
        // A change counts itself, because its retry may be done although it is over the limit.
        if !matches!(self.work, Change(..)) {
            rates::check(api, self.name, &input)?;
        }

        match self.work {
            Plain(run) => {
                // The body's text lives on in the input: no need to hold it twice.
                attempt.call = Call::default();
                run(api, input).await
            }
            OfCall(run) => run(api, input, attempt).await,
            Change(run, repeat) => {
                retried_changes::run(api, self.name, input, attempt, run, repeat).await
            }
            Work::Channel => Err(Error::NotYet(self.name)),
        }
    }
}

impl Api {
    /// The operations for a caller of this account and region.
    fn within(self: &Arc<Api>, account: &str, region: &str) -> Arc<Api> {
        if account == self.account && region == self.region {
            return self.clone();
        }
        let account = account.to_owned();
        let region = region.to_owned();
        Arc::new(Api { account, region, is_home: false, ..Api::clone(self) })
    }

    /// The ARN of a stream.
    fn arn(&self, name: &Name) -> String {
        let Api { region, account, .. } = self;
        format!("arn:{}:kinesis:{region}:{account}:stream/{name}", partition::of(region))
    }

    fn no_such_stream(&self, stream: &Name) -> Error {
        Error::StreamNotFound { stream: stream.to_string(), account: self.account.clone() }
    }

    fn no_such_shard(&self, stream: &Name, shard: ShardId) -> Error {
        Error::ShardNotFound { shard, stream: stream.clone(), account: self.account.clone() }
    }

    /// The stream, to describe it: from a view that a quorum confirms, or, without a quorum, as
    /// this node knows it.
    async fn described(&self, name: &Name) -> Result<Described, Error> {
        let fresh = self.streams.fresh_view().await;
        let found = name.find_fresh(&fresh, |_| true)?;
        let stream = found.ok_or_else(|| self.no_such_stream(name))?;
        Ok(Described { stream, stale: !fresh.is_confirmed })
    }

    /// The stream, to put and read records; `None` when it does not serve.
    ///
    /// This node's view is enough to find the stream. Before the node says that there is none it
    /// asks a quorum, because another node may have told the caller of a newer stream. Without a
    /// quorum this fails with `Unavailable`: SDKs send that again, and "no such stream" never.
    async fn serving(&self, name: &Name) -> Result<Option<Stream>, Error> {
        self.serving_if(name, |_| true).await
    }

    /// Like `serving`, for a caller that knows this incarnation and this shard to exist.
    async fn serving_since(
        &self,
        name: &Name,
        known: Incarnation,
        shard: ShardId,
    ) -> Result<Option<Stream>, Error> {
        let is_new_enough =
            |stream: &Stream| stream.incarnation >= known && stream.map.get(shard).is_some();
        self.serving_if(name, is_new_enough).await
    }

    async fn serving_if(
        &self,
        name: &Name,
        is_new_enough: impl Fn(&Stream) -> bool,
    ) -> Result<Option<Stream>, Error> {
        let serves = |stream: &Stream| {
            let lives = matches!(stream.status, StreamStatus::Active | StreamStatus::Updating);
            lives && is_new_enough(stream)
        };
        match name.look_up(self).await? {
            Some(stream) if serves(&stream) => Ok(Some(stream)),
            _ => Ok(name.find_fresh(&self.streams.fresh_view().await, serves)?),
        }
    }
}
