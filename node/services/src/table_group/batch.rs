//! The command of the tables' group, and its checkpoint. An on-disk format (protobuf): fields are
//! only ever added, each with a new cluster version.

use bytes::Bytes;
use prost::Message;

/// The effects of some calls. As a checkpoint, it leads from an empty machine to the whole state.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Batch {
    /// The number of batches that had taken effect when this one was evaluated. If the machine has
    /// another number, the batch is void. In a checkpoint, the machine's number.
    #[prost(uint64, tag = "1")]
    pub(super) version: u64,
    /// The machine's time, which leaders advance by their monotonic clocks. Only differences have a
    /// meaning.
    #[prost(uint64, tag = "2")]
    pub(super) time_ms: u64,
    #[prost(message, repeated, tag = "3")]
    pub(super) rows: Vec<Row>,
    /// Oldest first.
    #[prost(message, repeated, tag = "4")]
    pub(super) calls: Vec<Call>,
    /// The queues have a version and a time of their own. A command with this field has no other.
    #[prost(message, optional, tag = "5")]
    pub(super) queues: Option<tristream_queues::Batch>,
}

/// The new value of a row, which is absent if the row is deleted.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Row {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(super) value: Option<Bytes>,
}

/// A call and its response.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Call {
    /// 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) id: Bytes,
    #[prost(uint32, tag = "2")]
    pub(super) status: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) body: Bytes,
    /// How long before the batch's time the call was made.
    #[prost(uint64, tag = "4")]
    pub(super) age_ms: u64,
    /// The mark of the call's first attempt, or 0 if none has arrived. Since cluster version 10.
    #[prost(fixed64, tag = "5")]
    pub(super) first_attempt: u64,
}
