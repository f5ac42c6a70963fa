//! The calls of consumers: which shards they listed, where they began, what they got, and which
//! positions they saved.

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;

use super::Caller;
use crate::history::{Name, Position, SequenceNumber};

/// A call of a consumer, or one event of its subscription.
#[derive(Clone, Debug)]
pub struct ReadCall {
    /// Who has made it.
    pub caller: Caller,
    /// Such as `GetRecords`.
    pub operation: Name,
    /// What it has done.
    pub read: Read,
}

/// What a call has done.
#[derive(Clone, Debug)]
pub enum Read {
    /// It has listed shards.
    Listed {
        /// Whether it asked for a further page.
        sent_token: bool,
        /// Whether a further page follows.
        got_token: bool,
    },
    /// It got an iterator of this shard, or subscribed to it.
    Opened(Name, Begin),
    /// It got a page of this shard.
    Got(Name, Page),
    /// Its iterator of this shard had expired.
    Expired(Name),
    /// It has written the number of a record to a table.
    Saved {
        /// The name of the table.
        table: String,
        /// The record.
        at: Position,
        /// How many calls had begun when this one ended.
        ended: u64,
    },
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the types of iterators")]
pub enum Begin {
    TrimHorizon,
    Latest,
    AtTimestamp,
    At(SequenceNumber),
    After(SequenceNumber),
}

/// A response of GetRecords, or an event.
#[derive(Clone, Debug)]
pub struct Page {
    /// From its first record to its last. `None` if it has none.
    pub records: Option<RangeInclusive<Position>>,
    /// Whether `MillisBehindLatest` is above 0.
    pub lags: bool,
    /// Whether the shard ends with it.
    pub is_last: bool,
}

impl Page {
    pub(in crate::recording::trial) fn has(&self, at: &Position) -> bool {
        self.records.as_ref().is_some_and(|records| records.contains(at))
    }

    /// Whether it has no records, although some follow.
    pub(in crate::recording::trial) fn is_hollow(&self) -> bool {
        self.records.is_none() && self.lags && !self.is_last
    }

    fn is_idle(&self) -> bool {
        self.records.is_none() && !self.lags && !self.is_last
    }
}

impl ReadCall {
    pub(in crate::recording::trial) fn page(&self) -> Option<&Page> {
        match &self.read {
            Read::Got(_, page) => Some(page),
            _ => None,
        }
    }

    pub(in crate::recording::trial) fn begin(&self) -> Option<Begin> {
        match self.read {
            Read::Opened(_, begin) => Some(begin),
            _ => None,
        }
    }

    /// The records that it has delivered, if any.
    pub fn records(&self) -> Option<&RangeInclusive<Position>> {
        self.page()?.records.as_ref()
    }

    /// The shard that it reads.
    fn shard(&self) -> Option<Name> {
        match self.read {
            Read::Opened(shard, _) | Read::Got(shard, _) | Read::Expired(shard) => Some(shard),
            Read::Listed { .. } | Read::Saved { .. } => None,
        }
    }
}

/// The calls in the order of their responses.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    calls: Vec<ReadCall>,
    /// Indexes into `calls`.
    by_shard: HashMap<Name, Vec<usize>>,
}

impl Reads {
    /// Returns whether the call is kept. One that again finds nothing new is not.
    pub fn add(&mut self, call: ReadCall) -> bool {
        let is_idle = |call: &ReadCall| call.page().is_some_and(Page::is_idle);
        if let Some(shard) = call.shard() {
            if is_idle(&call) && self.of_shard(shard).next_back().is_some_and(is_idle) {
                return false;
            }
            self.by_shard.entry(shard).or_default().push(self.calls.len());
        }
        self.calls.push(call);
        true
    }

    /// All that are kept.
    pub fn calls(&self) -> &[ReadCall] {
        &self.calls
    }

    pub(in crate::recording::trial) fn of_shard(
        &self,
        shard: Name,
    ) -> impl DoubleEndedIterator<Item = &ReadCall> + Clone {
        self.by_shard.get(&shard).into_iter().flatten().map(|index| &self.calls[*index])
    }

    /// The calls that have delivered the record at this position.
    pub(in crate::recording::trial) fn deliveries(
        &self,
        at: Position,
    ) -> impl DoubleEndedIterator<Item = &ReadCall> {
        self.of_shard(at.shard).filter(move |call| call.page().is_some_and(|page| page.has(&at)))
    }

    /// Whether a call has delivered the record at this position.
    pub fn has_delivered(&self, at: Position) -> bool {
        self.deliveries(at).next_back().is_some()
    }

    /// Whether there are calls, and none of them has delivered this record.
    pub(in crate::recording::trial) fn has_withheld(&self, at: Position) -> bool {
        !self.by_shard.is_empty() && !self.has_delivered(at)
    }

    /// Whether any call has done this.
    pub fn any(&self, has_done: impl Fn(&Read) -> bool) -> bool {
        self.calls.iter().any(|call| has_done(&call.read))
    }
}

impl fmt::Display for ReadCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ", self.caller, self.operation)?;
        match &self.read {
            Read::Listed { got_token: true, .. } => write!(f, "returned a NextToken"),
            Read::Listed { .. } => write!(f, "returned its last page"),
            Read::Opened(shard, begin) => write!(f, "opened {shard} {begin}"),
            Read::Got(shard, page) => write!(f, "of {shard} returned {page}"),
            Read::Expired(shard) => write!(f, "of {shard} found its iterator expired"),
            Read::Saved { table, at, .. } => write!(f, "saved {at} in the table {table}"),
        }
    }
}

impl fmt::Display for Begin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Begin::TrimHorizon => write!(f, "at TRIM_HORIZON"),
            Begin::Latest => write!(f, "at LATEST"),
            Begin::AtTimestamp => write!(f, "at a timestamp"),
            Begin::At(number) => write!(f, "at {number}"),
            Begin::After(number) => write!(f, "after {number}"),
        }
    }
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.records {
            Some(records) => write!(f, "the records up to {}", records.end().number)?,
            None => write!(f, "no records")?,
        }
        if self.is_last {
            write!(f, ", and the end of the shard")?;
        } else if self.lags {
            write!(f, ", and a lag above 0")?;
        }
        Ok(())
    }
}
