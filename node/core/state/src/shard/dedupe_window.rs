//! Deduplication: the window of calls that a shard remembers, so that a retried put is stored only
//! once.
//!
//! A *row* describes records of one call that are adjacent in one entry. Invariant: the window is a
//! set of rows, bounded by count, bytes and age; the oldest rows go first, and the same insertions
//! give the same window on every replica. Pure. Must not know the log, or who asks.
//!
//! Clients can repeat their call IDs. An ID therefore belongs to the first request that was marked
//! as a first attempt, and to all retries. Any other first attempt is a call of its own.

mod table;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tristream_base::planted;
use tristream_proto::domain::{
    CallId, CallRun, FirstAttempt, Origin, RecordPosition, SequenceNumber, ShardId, Timestamp,
};

use self::table::Table;

/// How many rows a shard remembers.
pub(super) const ROWS_MAX: usize = 65_536;
/// How long a shard remembers a row.
pub(super) const AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The limits of each window. `dedupe_budget` also limits the total of a node's windows.
const BOUNDS: Bounds = Bounds { rows: ROWS_MAX, bytes: 8 << 20, age: AGE_MAX };
/// The time between two consecutive rows adds at most this much to the age of the older rows. A
/// longer gap may come from a jump of the clock, which must not make the shard forget calls.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A window is sent to a child in parts. A part ends with the entry that brings it to this size.
const PART_BYTES_TARGET: usize = 1 << 20;

const FORMAT: u8 = 1;
const ENTRY_HEADER_BYTES: usize = 4 + 8 + 8 + 8 + 8 + 4;
const ROW_HEADER_BYTES: usize = 16 + 4 + 2 + 1;
const CONSECUTIVE: u8 = 0;
const LISTED: u8 = 1;
const MARKED: u8 = 2;
const MARK_BYTES: usize = 8;

/// The bounds of a window.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    rows: usize,
    /// Bytes of the encoded rows, each counted with a header of its own.
    bytes: usize,
    /// The greatest age of a row, relative to the shard's newest record. Gaps count for at most
    /// `PAUSE_MAX` each.
    age: Duration,
}

/// The bytes are not rows of a window: they are damaged, or have a newer format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid deduplication window rows: {0}")]
pub(super) struct RowsError(&'static str);

/// Where the records of a row are stored. Ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    arrival: Timestamp,
    shard: ShardId,
    index: u64,
    /// Position of the first record in its entry; the others follow.
    start: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    call: CallId,
    /// The first attempt that has stored the records, or has claimed them from its retry.
    first_attempt: Option<FirstAttempt>,
    /// Creation second of the shard that stored the records.
    creation_second: u64,
    /// The index of the entry that added or last changed the row: an append, an inherit command or
    /// a claim.
    learned: u64,
    ordinals: Ordinals,
}

/// The indexes of the records in their call, in the order of their sequence numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Ordinals {
    Consecutive { first: u16, count: u16 },
    Listed(Box<[u16]>),
}

/// Decoded rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rows(Vec<(Place, Row)>);

/// The calls that a shard remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DedupeWindow {
    rows: Table,
}

/// What a window knows about one record of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// An earlier attempt has stored it.
    Stored(SequenceNumber),
    /// A retry has stored it, and this is a first attempt. Only one first attempt can be that
    /// retry's original, so it must claim the call before it is answered.
    Unclaimed,
    /// It is new, and is to be stored with this origin.
    New(Origin),
}

impl DedupeWindow {
    /// Whether the window has any row that a record of this origin's request could match.
    pub(super) fn has_request(&self, origin: Origin) -> bool {
        let has_call = |call| self.rows.of_call(call).next().is_some();
        let own_id = origin.first_attempt.map(|mark| CallId(mark.own_id(origin.call.0)));
        has_call(origin.call) || own_id.is_some_and(has_call)
    }

    pub(super) fn look_up(&self, origin: Origin) -> Lookup {
        let found = self.find(origin);
        let Some(mark) = origin.first_attempt else {
            return found.map_or(Lookup::New(origin), |(number, _)| Lookup::Stored(number));
        };

        // The node may be repeating a request that was already stored as a call of its own.
        let own = Origin::new(CallId(mark.own_id(origin.call.0)), origin.ordinal);
        if let Some((number, _)) = self.find(own) {
            return Lookup::Stored(number);
        }

        let owner = found.and_then(|(_, owner)| owner).or_else(|| self.owner(origin.call));
        match (owner, found) {
            (Some(owner), _) if owner != mark && !planted!(RepeatedIdIsRetry) => Lookup::New(own),
            (Some(_), Some((number, _))) => Lookup::Stored(number),
            (None, Some(_)) => Lookup::Unclaimed,
            (_, None) => Lookup::New(origin),
        }
    }

    /// The sequence number of the record at this place of a call, and the mark of its row.
    fn find(&self, origin: Origin) -> Option<(SequenceNumber, Option<FirstAttempt>)> {
        let ranked = self.rows.of_call(origin.call);
        let ranked = ranked
            .filter_map(|(place, row)| Some((place, row, row.ordinals.rank(origin.ordinal)?)));
        let (place, row, rank) = ranked.min_by_key(|(place, ..)| **place)?;

        let position =
            RecordPosition { index: place.index, position: place.start.saturating_add(rank) };
        let number = SequenceNumber {
            creation_second: row.creation_second,
            shard: place.shard,
            counter: position.counter(),
            record_second: place.arrival.seconds(),
        };
        Some((number, row.first_attempt))
    }

    /// The first attempt that a call's ID belongs to: that of its oldest marked row.
    fn owner(&self, call: CallId) -> Option<FirstAttempt> {
        let rows = self.rows.of_call(call);
        let marked = rows.filter_map(|(place, row)| Some((*place, row.first_attempt?)));
        marked.min().map(|(_, mark)| mark)
    }

    /// Gives a call to a first attempt through the entry at index `learned`, unless it already
    /// belongs to one.
    pub(super) fn claim(&mut self, call: CallId, mark: FirstAttempt, learned: u64) {
        if self.owner(call).is_some() {
            return;
        }

        // With the new index, a child that has copied the rows gets them again.
        let first_attempt = Some(mark);
        let rows = self.rows.of_call(call).cloned();
        let claimed = rows.map(|(place, row)| (place, Row { first_attempt, learned, ..row }));
        let claimed = claimed.collect();
        self.rows.insert(claimed);
    }

    /// Adds the calls of an entry of this shard whose first record is `first`.
    pub(super) fn store(&mut self, first: SequenceNumber, arrival: Timestamp, runs: Vec<CallRun>) {
        let index = first.position().index;
        let row = |CallRun { call, first_attempt, start, ordinals }| {
            let place = Place { arrival, shard: first.shard, index, start };
            let creation_second = first.creation_second;
            let ordinals = Ordinals::new(&ordinals);
            (place, Row { call, first_attempt, creation_second, learned: index, ordinals })
        };
        self.rows.insert(runs.into_iter().map(row).collect());
    }

    /// Adds a parent's rows, which this shard has inherited through the entry at index `learned` of
    /// its own log.
    pub(super) fn absorb(&mut self, rows: Rows, learned: u64) {
        let learn = |(place, row)| (place, Row { learned, ..row });
        self.rows.insert(rows.0.into_iter().map(learn).collect());
    }

    /// Removes rows that are too old at `now`, the timestamp of the shard's newest record, and the
    /// oldest rows beyond the other bounds. Returns how many it removed before they were too old.
    pub(super) fn evict(&mut self, now: Timestamp) -> u32 {
        self.evict_to(now, BOUNDS)
    }

    fn evict_to(&mut self, now: Timestamp, bounds: Bounds) -> u32 {
        let idle = self
            .rows
            .iter()
            .next_back()
            .map_or(Duration::ZERO, |(newest, _)| pause(newest.arrival, now));
        let mut early = 0;
        while self.rows.len() > 0 {
            let is_late = self.rows.span() + idle > bounds.age;
            if !is_late && self.rows.len() <= bounds.rows && self.bytes() <= bounds.bytes {
                break;
            }
            self.rows.pop_oldest();
            early += u32::from(!is_late);
        }
        early
    }

    /// Removes the oldest rows until the window fits in `bytes`, but none that an entry after
    /// `upto` added. Returns how many it removed.
    pub(super) fn shrink(&mut self, bytes: usize, upto: u64) -> u32 {
        let mut removed = 0;
        while self.bytes() > bytes
            && self.rows.iter().next().is_some_and(|(_, row)| row.learned <= upto)
        {
            self.rows.pop_oldest();
            removed += 1;
        }
        removed
    }

    /// Bytes of all rows: at least as many as `encode` needs.
    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// Encodes all rows, in their order:
    ///
    /// ```text
    /// format u8, then per entry:
    ///   shard u32 | creation second u64 | index u64 | learned u64 | arrival u64 | rows u32
    ///   then per row:
    ///     call 16 | start u32 | count u16 | kind u8
    ///     first attempt u64, if the kind has the bit 2 (since cluster version 10)
    ///     ordinals: first u16 (kind 0: consecutive), or count of u16 (kind 1)
    /// ```
    ///
    /// Little endian.
    pub(super) fn encode(&self) -> Bytes {
        encode(self.rows.iter())
    }

    /// Encodes the rows that entries after `after` added, up to about a megabyte, and never splits
    /// the rows of one entry. Also returns the last entry of this part, if more rows follow.
    pub(super) fn part(&self, after: u64) -> (Bytes, Option<u64>) {
        self.part_to(after, PART_BYTES_TARGET)
    }

    pub(super) fn part_to(&self, after: u64, bytes_target: usize) -> (Bytes, Option<u64>) {
        let mut rows: Vec<(&Place, &Row)> =
            self.rows.iter().filter(|(_, row)| row.learned > after).collect();
        // The sort is stable, so the rows of one entry stay adjacent and share a header when
        // encoded.
        rows.sort_by_key(|(_, row)| row.learned);
        let mut bytes = 0;
        let cut = rows.iter().zip(rows.iter().skip(1)).position(|((_, row), (_, next))| {
            bytes += row.cost_bytes();
            bytes >= bytes_target && next.learned > row.learned
        });
        let upto = cut.map(|last| rows[last].1.learned);
        rows.truncate(cut.map_or(rows.len(), |last| last + 1));
        (encode(rows.into_iter()), upto)
    }
}

/// The time between two timestamps, capped at `PAUSE_MAX`.
fn pause(from: Timestamp, to: Timestamp) -> Duration {
    to.since(from).min(PAUSE_MAX)
}

impl Rows {
    /// Decodes the result of [`DedupeWindow::encode`].
    pub(super) fn decode(mut from: &[u8]) -> Result<Rows, RowsError> {
        let from = &mut from;
        if take(from, 1)?.get_u8() != FORMAT {
            return Err(RowsError("unknown format"));
        }
        let mut rows = vec![];
        while from.has_remaining() {
            let mut header = take(from, ENTRY_HEADER_BYTES)?;
            let shard = ShardId::from(header.get_u32_le());
            let creation_second = header.get_u64_le();
            let index = header.get_u64_le();
            let learned = header.get_u64_le();
            let arrival = Timestamp(header.get_u64_le());
            for _ in 0..header.get_u32_le() {
                let mut row = take(from, ROW_HEADER_BYTES)?;
                let mut call = CallId([0; 16]);
                row.copy_to_slice(&mut call.0);
                let start = row.get_u32_le();
                let count = row.get_u16_le();
                let kind = row.get_u8();
                let place = Place { arrival, shard, index, start };

                let mut first_attempt = None;
                if kind & MARKED != 0 {
                    first_attempt = FirstAttempt::decode(take(from, MARK_BYTES)?.get_u64_le());
                }
                let ordinals = Ordinals::decode(from, count, kind & !MARKED)?;
                rows.push((place, Row { call, first_attempt, creation_second, learned, ordinals }));
            }
        }
        Ok(Rows(rows))
    }

    /// A window of these rows.
    pub(super) fn into_window(self) -> DedupeWindow {
        let mut window = DedupeWindow::default();
        window.rows.insert(self.0);
        window
    }
}

impl Row {
    fn cost_bytes(&self) -> usize {
        let mark_bytes = if self.first_attempt.is_some() { MARK_BYTES } else { 0 };
        ENTRY_HEADER_BYTES + ROW_HEADER_BYTES + mark_bytes + self.ordinals.bytes()
    }

    /// Encodes what follows the call and the start.
    fn encode(&self, out: &mut Vec<u8>) {
        let (count, kind) = match &self.ordinals {
            Ordinals::Consecutive { count, .. } => (*count, CONSECUTIVE),
            Ordinals::Listed(listed) => (listed.len() as u16, LISTED),
        };
        out.put_u16_le(count);

        if self.first_attempt.is_some() {
            out.put_u8(kind | MARKED);
            out.put_u64_le(FirstAttempt::encode(self.first_attempt));
        } else {
            out.put_u8(kind);
        }

        match &self.ordinals {
            Ordinals::Consecutive { first, .. } => out.put_u16_le(*first),
            Ordinals::Listed(listed) => out.extend(listed.iter().flat_map(|it| it.to_le_bytes())),
        }
    }
}

impl Ordinals {
    fn new(listed: &[u16]) -> Ordinals {
        let consecutive = listed.windows(2).all(|pair| pair[0].checked_add(1) == Some(pair[1]));
        match listed.first() {
            Some(&first) if consecutive => {
                Ordinals::Consecutive { first, count: listed.len() as u16 }
            }
            _ => Ordinals::Listed(listed.into()),
        }
    }

    /// The position within the row of the call's record `ordinal`, or `None` if the row does not
    /// have it.
    fn rank(&self, ordinal: u16) -> Option<u32> {
        match self {
            Ordinals::Consecutive { first, count } => {
                ordinal.checked_sub(*first).filter(|rank| rank < count).map(u32::from)
            }
            Ordinals::Listed(listed) => {
                listed.iter().position(|&other| other == ordinal).map(|rank| rank as u32)
            }
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Ordinals::Consecutive { .. } => 2,
            Ordinals::Listed(listed) => 2 * listed.len(),
        }
    }

    fn decode(from: &mut &[u8], count: u16, kind: u8) -> Result<Ordinals, RowsError> {
        match kind {
            CONSECUTIVE => {
                let first = take(from, 2)?.get_u16_le();
                let fits = count > 0 && first.checked_add(count - 1).is_some();
                fits.then_some(Ordinals::Consecutive { first, count })
                    .ok_or(RowsError("ordinals run over"))
            }
            LISTED => {
                let mut listed = take(from, 2 * usize::from(count))?;
                Ok(Ordinals::Listed((0..count).map(|_| listed.get_u16_le()).collect()))
            }
            _ => Err(RowsError("unknown kind of ordinals")),
        }
    }
}

fn take<'a>(from: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], RowsError> {
    let (taken, rest) = from.split_at_checked(bytes).ok_or(RowsError("too short"))?;
    *from = rest;
    Ok(taken)
}

fn encode<'a>(rows: impl Iterator<Item = (&'a Place, &'a Row)>) -> Bytes {
    let mut out = Vec::new();
    out.put_u8(FORMAT);
    let mut entry = None;
    let mut count_at = 0;
    for (place, row) in rows {
        let here = (place.arrival, place.shard, place.index, row.creation_second, row.learned);
        if entry != Some(here) {
            entry = Some(here);
            out.put_u32_le(place.shard.index());
            out.put_u64_le(row.creation_second);
            out.put_u64_le(place.index);
            out.put_u64_le(row.learned);
            out.put_u64_le(place.arrival.0);
            count_at = out.len();
            out.put_u32_le(0);
        }
        let count = (&out[count_at..]).get_u32_le() + 1;
        out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        out.put_slice(&row.call.0);
        out.put_u32_le(place.start);
        row.encode(&mut out);
    }
    out.into()
}

#[cfg(test)]
mod tests;
