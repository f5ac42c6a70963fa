//! What clients tell a history, and the small form in which the history keeps it.

use bytes::Bytes;
use tristream_client::domain::{HashKey, HashKeyRange, Shard};

use super::data::abridged;
use super::{Name, Position};

/// One thing that a client did or saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A new call that puts the record is sent.
    Sent(RecordId),
    /// The same call is sent again under its invocation id: it must not store the record a second
    /// time.
    SentAgain(RecordId),
    /// An attempt succeeded.
    Acked(RecordId, Position),
    /// An attempt failed, and the answer says that nothing was stored.
    Refused(RecordId),
    /// An attempt failed, and may have stored the record.
    Unknown(RecordId),
    /// A reader of this name got a record.
    Read(&'static str, Stored),
    /// A reader of this name read the shard from its oldest record to its end, after the last put.
    ReadAll(&'static str, String),
    /// A client got the list of all the stream's shards.
    Map(Vec<ShardSeen>),
}

/// An [`Event`] in twelve bytes. The history has the values for which its numbers stand, as in
/// `history[place]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// See [`Event::Sent`].
    Sent(RecordId),
    /// See [`Event::SentAgain`].
    SentAgain(RecordId),
    /// See [`Event::Acked`].
    Acked(RecordId, Place),
    /// See [`Event::Refused`].
    Refused(RecordId, Reason),
    /// See [`Event::Unknown`].
    Unknown(RecordId, Reason),
    /// See [`Event::Read`].
    Read(Name, Seen),
    /// See [`Event::ReadAll`].
    ReadAll(Name, Name),
    /// See [`Event::Map`].
    Map(Listing),
    /// A reader got a record that no recorded client put. Of recordings only.
    Passed(Name, Seen),
    /// A run of an application processed a record. Of recordings only, and no promise reads it.
    Processed(Name, Place),
    /// The same for a checkpoint.
    Checkpoint(Name, Place),
}

impl Fact {
    /// The record, if this is the beginning or the end of an attempt to put one.
    pub fn put(self) -> Option<RecordId> {
        match self {
            Fact::Sent(id)
            | Fact::SentAgain(id)
            | Fact::Acked(id, _)
            | Fact::Refused(id, _)
            | Fact::Unknown(id, _) => Some(id),
            _ => None,
        }
    }
}

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u32);

        impl $name {
            /// They count from 0 without gaps, in each history.
            pub fn index(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}

numbers! {
    /// A record that a client will put. The end of a round renumbers them.
    RecordId,
    /// A [`Position`].
    Place,
    /// A [`Sighting`].
    Seen,
    /// A partition key.
    Key,
    /// The data of a record.
    Data,
    /// Why an attempt failed. The default is empty.
    Reason,
    /// A list of shards.
    Listing,
}

/// Who saw an event: all events of a source are in the order in which they happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Source(pub u32);

/// A record before it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The partition key; none where the client under test chooses it.
    pub key: Option<Key>,
    /// The data.
    pub data: Data,
    /// Who sends it.
    pub sender: Name,
    /// What a recording calls it. Unlike its id, this never changes.
    pub number: u64,
    /// How long after its planned start its first call was sent.
    pub late_ms: u32,
    /// Its call has stored an earlier record of its key, which this one must follow.
    pub follows_in_call: bool,
}

/// The contents of a [`Record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intent<'a> {
    /// The partition key.
    pub key: Option<&'a str>,
    /// The explicit hash key, if there is one.
    pub hash: Option<HashKey>,
    /// The data, which are abridged beyond 80 bytes.
    pub data: &'a [u8],
}

/// A record as a reader got it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Where it is.
    pub position: Position,
    /// Its partition key.
    pub key: String,
    /// Its data.
    pub data: Bytes,
}

impl Stored {
    /// With only as much of its data as a history keeps.
    pub fn abridged(self) -> Stored {
        Stored { data: Bytes::copy_from_slice(&abridged(&self.data)), ..self }
    }
}

/// A [`Stored`] record in a history. Readers that agree share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sighting {
    /// Where it is.
    pub place: Place,
    /// Its partition key.
    pub key: Key,
    /// Its data.
    pub data: Data,
}

/// A shard as a list of shards shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSeen {
    /// `shardId-…`.
    pub shard: String,
    /// The hash keys it owns, or owned.
    pub range: HashKeyRange,
    /// The shards it came from.
    pub parents: Vec<String>,
    /// Whether it takes records.
    pub open: bool,
}

impl From<&Shard> for ShardSeen {
    fn from(shard: &Shard) -> ShardSeen {
        ShardSeen {
            shard: shard.id.to_string(),
            range: shard.range,
            parents: shard.parents.iter().map(ToString::to_string).collect(),
            open: shard.is_open(),
        }
    }
}
