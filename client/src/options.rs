//! The settings of a client: deadlines, retries and bounds.

use std::time::Duration;

use tristream_proto::domain::limits;

use crate::connector::Connector;

/// Settings of a client. `Options::default()` suits a cluster in one region.
#[derive(Clone, Debug)]
pub struct Options {
    /// Deadline of a call, with all its attempts. After a stale description, the other nodes get
    /// one further attempt.
    pub deadline: Duration,
    /// The timeout of one attempt. It applies to calls that can be retried: reads, and puts with
    /// `retry_unknown`.
    pub attempt_timeout: Duration,
    /// Deadline for opening a connection.
    pub connect_timeout: Duration,
    /// A subscription that receives nothing for this time, not even a heartbeat, switches to
    /// another node.
    pub silence_max: Duration,
    /// Upper bound of the random pause before the first retry. It doubles with each retry.
    pub backoff_min: Duration,
    /// The limit up to which that bound doubles.
    pub backoff_max: Duration,
    /// Repeat a put whose outcome is unknown, until the deadline; after that the caller gets
    /// `Error::Unknown`. The shard recognizes a repeated put and responds with the sequence number
    /// of the first, so the record is stored once. The shard remembers puts for 10 minutes, up to a
    /// limit of 65,536 calls and 8 MiB, also through splits and merges. On by default.
    pub retry_unknown: bool,
    /// The limit on the bytes of unacknowledged records in a producer. At the limit,
    /// `Producer::send` waits.
    pub waiting_bytes_max: usize,
    /// The maximum number of records in a request to a shard.
    pub request_records_max: usize,
    /// The maximum size of a request to a shard, in bytes. Only a request with a single record may
    /// be larger.
    pub request_bytes_max: usize,
    /// The maximum number of shards that a consumer reads at a time. If there are more, they take
    /// turns.
    pub subscriptions_max: usize,
    /// Opens the connections, in place of the operating system's TCP.
    pub connector: Option<Connector>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            deadline: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_millis(500),
            silence_max: Duration::from_secs(10),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(200),
            retry_unknown: true,
            waiting_bytes_max: 64 << 20,
            request_records_max: limits::PUT_RECORDS_COUNT_MAX,
            request_bytes_max: limits::BATCH_BYTES_TARGET,
            subscriptions_max: 512,
            connector: None,
        }
    }
}

const _: () = assert!(limits::BATCH_BYTES_TARGET <= limits::PUT_RECORDS_BYTES_MAX);
