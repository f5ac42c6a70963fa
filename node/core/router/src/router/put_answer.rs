//! The result of one attempt at a put, which is the same for a local and a forwarded one.

use tristream_proto::domain::{MapVersion, SequenceNumber};

/// The answer of a shard's leader to a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PutAnswer {
    /// The sequence numbers of the stored records, in order. Any further records exceeded the
    /// shard's quota.
    Stored(Vec<SequenceNumber>),
    /// Nothing was stored, because the shard takes no more records. A map of this version or a
    /// newer one names the shards that do.
    Moved(MapVersion),
}
