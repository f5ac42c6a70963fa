//! The replicated state of a shard: counters, how it was opened and sealed, its trim point, and its
//! dedupe window. The records stay in the log. Applying an append assigns their sequence numbers
//! (`first_number`).
//!
//! ```text
//!  no parents: ------------------> open --Seal--> sealed
//!  a child:    waiting --Inherit--> open --Seal--> sealed
//! ```
//!
//! Invariant: applied indexes increase and arrival times never decrease; records count as stored
//! only while the shard is open; the trim point never goes back; the same entries give the same
//! state. Pure: no clock, no randomness, no I/O. Must not know who proposed an entry, or who reads.

mod archived;
mod checkpoint;

use std::sync::Arc;

use bytes::Bytes;
use tristream_base::{invariant, planted};
use tristream_log::EntryId;
use tristream_proto::domain::{Origin, RecordPosition, SequenceNumber, Shard, ShardId, Timestamp};
use tristream_proto::wire::ArchivedShard;
use tristream_raft::{Machine, MachineError};

use super::command::{self, Claim, Outline};
use super::dedupe_window::{DedupeWindow, Lookup, Rows};
use super::keys::KeyUse;
use super::{AppendError, Inherited, Opening, Sealed, WindowPart};

/// The fewest bytes of commands between two checkpoints. A larger value means more to replay after
/// a crash, and a smaller one more memory, because the log keeps about 90 bytes for each
/// checkpoint.
const CHECKPOINT_BYTES_MIN: u64 = 1 << 20;
/// Bytes of commands between two checkpoints, as a multiple of the size of the dedupe window, which
/// is most of a checkpoint. With 8, checkpoints add at most an eighth to the bytes written. With a
/// full window (8 MiB) a restart replays at most 64 MiB of commands, which is little compared with
/// the log that the node reads at startup anyway.
const LOG_PER_WINDOW: u64 = 8;

/// The records that an entry stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The sequence number of the first record. The other records have consecutive numbers.
    pub first: SequenceNumber,
    /// The timestamp of all its records.
    pub arrival: Timestamp,
    /// How many records it holds.
    pub count: u32,
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Records were stored.
    Appended(Appended),
    /// The shard is sealed, by this command or an earlier one.
    Sealed(Sealed),
    /// The child's progress in inheriting from its parents.
    Inherited(Inherited),
    /// The shard is trimmed up to this entry, by this command or an earlier one.
    Trimmed(u64),
    /// A fence was applied, so later leaders must know the encryption key that it names (see
    /// `keys`).
    Fenced,
    /// Whether the list of archived objects was changed. This is `false` if another change was
    /// applied first.
    Archived(bool),
    /// The call belongs to a first attempt, by this command or an earlier one.
    Claimed,
    /// The command had no effect, because the shard was not open.
    NoEffect(Closed),
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub outcome: Outcome,
    /// How many calls the dedupe window dropped for lack of room, before they were too old.
    pub forgotten: u32,
}

/// Why a shard accepts no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// It was created by a split or merge, and has not been opened yet: it first needs its parents'
    /// dedupe windows.
    Waiting,
    /// It is sealed, and new records go to its children.
    Sealed,
}

impl From<Closed> for AppendError {
    fn from(closed: Closed) -> Self {
        match closed {
            Closed::Waiting => {
                AppendError::Unavailable("the shard is waiting for its parents".to_owned())
            }
            Closed::Sealed => AppendError::Sealed,
        }
    }
}

/// How a shard began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Opened {
    /// The leading field of its sequence numbers.
    pub(super) creation_second: u64,
    /// The index of the entry that opened the shard, or 0 if it has no parents. No earlier entry
    /// stored records.
    pub(super) index: u64,
}

/// The replicated state of a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardMachine {
    shard: ShardId,
    /// Records stored since the shard's beginning.
    records: u64,
    /// Bytes of append commands since the shard's beginning.
    bytes: u64,
    /// The timestamp of the shard's newest record. Until the shard has one, that of its parents'
    /// newest record, or zero.
    last_arrival: Timestamp,
    /// The newest append. `None` after the restore of a checkpoint of format 1, which lacks it.
    newest: Option<Appended>,
    /// The newest applied entry.
    applied: Option<EntryId>,
    /// `None` while the shard waits for its parents.
    opened: Option<Opened>,
    /// For each parent, the index in the parent's log up to which this shard has received the
    /// parent's dedupe window.
    parents: Vec<(ShardId, u64)>,
    sealed: Option<Sealed>,
    /// The trim point: the last entry whose records have expired.
    trimmed: Option<u64>,
    /// The `counter` and `record_second` of the last expired record's sequence number, from the
    /// trims that included one.
    expired: Option<(u64, u64)>,
    window: DedupeWindow,
    key_use: KeyUse,
    archived: Option<Arc<ArchivedShard>>,
}

impl ShardMachine {
    /// The state of a shard before its first entry. A shard with parents is not open.
    pub fn new(shard: &Shard) -> ShardMachine {
        let root = Opened { creation_second: shard.creation_second, index: 0 };
        let opened = shard.parents.is_empty().then_some(root);
        ShardMachine::before_first_entry(shard.id, opened, shard.parents.iter().copied())
    }

    fn before_first_entry(
        shard: ShardId,
        opened: Option<Opened>,
        parents: impl Iterator<Item = ShardId>,
    ) -> ShardMachine {
        ShardMachine {
            shard,
            records: 0,
            bytes: 0,
            last_arrival: Timestamp::default(),
            newest: None,
            applied: None,
            opened,
            parents: parents.map(|parent| (parent, 0)).collect(),
            sealed: None,
            trimmed: None,
            expired: None,
            window: DedupeWindow::default(),
            key_use: KeyUse::default(),
            archived: None,
        }
    }

    /// The timestamp of the newest applied record.
    pub(super) fn newest_arrival(&self) -> Option<Timestamp> {
        (self.records > 0).then_some(self.last_arrival)
    }

    /// The lowest timestamp that the next append may have.
    pub fn last_arrival(&self) -> Timestamp {
        self.last_arrival
    }

    /// Records stored since the shard's beginning.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// The sequence number of the newest record.
    pub(super) fn last_sequence_number(&self) -> Option<SequenceNumber> {
        let Appended { first, count, .. } = self.newest?;
        Some(SequenceNumber { counter: first.counter + u64::from(count) - 1, ..first })
    }

    /// How the shard began; `None` while it waits for its parents.
    pub(super) fn opened(&self) -> Option<Opened> {
        self.opened
    }

    /// How the shard ended, if it is sealed.
    pub fn sealed(&self) -> Option<Sealed> {
        self.sealed
    }

    /// The log index and timestamp of the newest record.
    pub(super) fn newest(&self) -> Option<(u64, Timestamp)> {
        self.newest.map(|newest| (newest.first.position().index, newest.arrival))
    }

    /// The trim point: the last entry whose records have expired.
    pub(super) fn trimmed(&self) -> Option<u64> {
        self.trimmed
    }

    /// The sequence number of the newest record that is known to have expired. It cannot be
    /// computed from the trim point alone, which is only a log index, and may be that of an entry
    /// without records.
    pub(super) fn last_expired(&self) -> Option<SequenceNumber> {
        let last = self.last_sequence_number()?;
        if last.position().index <= self.trimmed? {
            return Some(last);
        }
        self.expired.map(|(counter, record_second)| SequenceNumber {
            counter,
            record_second,
            ..last
        })
    }

    pub(super) fn key_use(&self) -> &KeyUse {
        &self.key_use
    }

    /// The newest applied entry.
    pub(super) fn applied(&self) -> Option<EntryId> {
        self.applied
    }

    /// The index of the newest applied entry.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.map(|applied| applied.index)
    }

    /// Why the shard accepts no records, or `None` if it is open.
    pub fn closed(&self) -> Option<Closed> {
        match (self.opened, self.sealed) {
            (None, _) => Some(Closed::Waiting),
            (_, Some(_)) => Some(Closed::Sealed),
            _ => None,
        }
    }

    /// This child's progress in inheriting from its parents.
    pub fn inherited(&self) -> Inherited {
        Inherited { opened: self.opened.is_some(), upto: self.parents.clone() }
    }

    /// Deduplication: the sequence number of the record that came from `origin`, if it was stored
    /// before.
    pub fn find(&self, origin: Origin) -> Option<SequenceNumber> {
        match self.look_up(origin) {
            Lookup::Stored(number) => Some(number),
            Lookup::Unclaimed | Lookup::New(_) => None,
        }
    }

    /// What the dedupe window knows about the record that came from `origin`.
    pub(super) fn look_up(&self, origin: Origin) -> Lookup {
        if planted!(NoDedupe) {
            return Lookup::New(origin);
        }
        self.window.look_up(origin)
    }

    /// Whether the dedupe window may know any record of this origin's request.
    pub(super) fn has_request(&self, origin: Origin) -> bool {
        self.window.has_request(origin)
    }

    /// The rows that entries after the index `after` added to the dedupe window, up to a size
    /// limit.
    pub fn window(&self, after: u64) -> WindowPart {
        self.part(after, self.window.part(after))
    }

    /// Like `window`, but returns only the rows of the first entry that added any, as if they had
    /// reached the size limit.
    pub fn smallest_window(&self, after: u64) -> WindowPart {
        self.part(after, self.window.part_to(after, 1))
    }

    fn part(&self, after: u64, (rows, cut): (Bytes, Option<u64>)) -> WindowPart {
        let applied = self.applied.map_or(0, |applied| applied.index);
        let upto = cut.unwrap_or(applied).max(after);
        WindowPart { parent: self.shard, after, upto, rows, more: cut.is_some() }
    }

    /// Drops the dedupe window, if the shard is sealed; returns whether it is. No later entry
    /// depends on the window of a sealed shard, so each replica may drop it at another time.
    /// `window` then returns no rows.
    pub fn drop_window(&mut self) -> bool {
        let is_sealed = self.sealed.is_some();
        if is_sealed {
            self.window = DedupeWindow::default();
        }
        is_sealed
    }

    pub(super) fn window_bytes(&self) -> usize {
        self.window.bytes()
    }

    /// See `DedupeWindow::shrink`.
    pub fn shrink_window(&mut self, bytes: usize, upto: u64) -> u32 {
        self.window.shrink(bytes, upto)
    }

    /// Assigns the sequence number of the first record in the entry `at`; the entry's other records
    /// get the numbers that follow. It derives from the log index, so all replicas agree on it.
    pub(super) fn first_number(
        &self,
        opened: Opened,
        at: EntryId,
        arrival: Timestamp,
    ) -> SequenceNumber {
        SequenceNumber {
            creation_second: opened.creation_second,
            shard: self.shard,
            counter: RecordPosition { index: at.index, position: 0 }.counter(),
            record_second: arrival.seconds(),
        }
    }

    /// Records that the entry `at` is applied.
    fn mark_applied(&mut self, at: EntryId) {
        let is_in_order = self.applied.is_none_or(|last| last.index < at.index);
        invariant!(is_in_order, "entry {at:?} applied after {:?}", self.applied);
        self.applied = Some(at);
    }

    /// Applies an append of `count` records: numbers them, and adds them to the dedupe window.
    fn append(
        &mut self,
        at: EntryId,
        opened: Opened,
        arrival: Timestamp,
        count: u32,
        command: &Bytes,
    ) -> Result<Appended, MachineError> {
        let runs = command::calls(command).map_err(damaged)?;
        if let Some(epoch) = command::key_epoch(command).map_err(damaged)? {
            self.key_use.used.insert(epoch, at.index);
        }

        let last = self.last_arrival;
        invariant!(arrival >= last, "arrival went back from {last} to {arrival} at {at:?}");
        let first = self.first_number(opened, at, arrival);
        let appended = Appended { first, arrival, count };

        self.records += u64::from(count);
        self.bytes += command.len() as u64;
        self.last_arrival = arrival.max(last);
        self.newest = Some(appended);
        self.window.store(first, arrival, runs);
        Ok(appended)
    }

    /// Applies a seal. A repeated seal returns the result of the first one.
    fn seal(&mut self, at: EntryId, opened: Opened, timestamp: Timestamp) -> Sealed {
        // Whatever the leader's clock says, a shard ends after its creation and its last record.
        let last_arrival = self.last_arrival;
        let closed_second =
            timestamp.seconds().max(last_arrival.seconds()).max(opened.creation_second);

        if planted!(WindowDroppedAtSeal) {
            self.window = DedupeWindow::default();
        }
        *self.sealed.get_or_insert(Sealed { closed_second, last_arrival, end: at.index })
    }

    /// Applies parts of the parents' dedupe windows, and opens the shard if the command says so.
    fn inherit(&mut self, at: EntryId, command: &Bytes) -> Result<Inherited, MachineError> {
        let (parts, opening) = command::inheritance(command).map_err(damaged)?;
        let parts: Vec<(WindowPart, Rows)> = parts
            .into_iter()
            .map(|part| Rows::decode(&part.rows).map(|rows| (part, rows)).map_err(damaged))
            .collect::<Result<_, _>>()?;

        // An open shard has inherited everything, so a repeated command changes nothing.
        if self.opened.is_none() {
            for (part, rows) in parts {
                self.take_part(at, &part, rows);
            }
            if let Some(opening) = opening {
                self.open(at, &opening);
            }
        }
        Ok(self.inherited())
    }

    /// Applies a claim. The window of a sealed shard must not change, because its children may
    /// already have it.
    fn claim(&mut self, at: EntryId, claim: Claim) -> Outcome {
        if let Some(closed) = self.closed() {
            return Outcome::NoEffect(closed);
        }
        self.window.claim(claim.call, claim.first_attempt, at.index);
        Outcome::Claimed
    }

    /// Moves the trim point to `upto`. It never moves back, even for an outdated command, and it
    /// stays before the trim's own entry.
    fn trim(&mut self, at: EntryId, upto: u64) -> Outcome {
        let upto = upto.min(at.index.saturating_sub(1)).max(self.trimmed.unwrap_or(0));
        self.trimmed = Some(upto);
        self.key_use.used.retain(|_, last| *last > upto);
        Outcome::Trimmed(upto)
    }

    /// Adds a part of a parent's dedupe window to this shard's. Ignores a part that would leave a
    /// gap, or that has nothing new.
    fn take_part(&mut self, at: EntryId, part: &WindowPart, rows: Rows) {
        let parent = self.parents.iter_mut().find(|(parent, _)| *parent == part.parent);
        let Some((_, received_upto)) = parent else { return };

        let continues_window = (part.after..part.upto).contains(received_upto);
        if continues_window || planted!(AnyPartTaken) {
            *received_upto = part.upto;
            if planted!(WindowNotHanded) {
                return;
            }
            self.window.absorb(rows, at.index);
        }
    }

    /// Opens the child, if it has received the dedupe window of every parent up to that parent's
    /// seal.
    fn open(&mut self, at: EntryId, opening: &Opening) {
        let has_all_windows = self.parents.iter().all(|(parent, received_upto)| {
            opening.parents.iter().any(|(sealed, end)| parent == sealed && received_upto >= end)
        });

        if has_all_windows || planted!(ChildOpensEarly) {
            let creation_second = opening.creation_second;
            self.opened = Some(Opened { creation_second, index: at.index });

            // The timestamps of a key must not go back when it moves from a parent to a child.
            if !planted!(ArrivalNotInherited) {
                self.last_arrival = self.last_arrival.max(opening.last_arrival);
            }
        }
    }
}

impl Machine for ShardMachine {
    type Reply = Reply;

    fn is_for_readers(command: &Bytes) -> bool {
        command::is_append(command)
    }

    fn stamp_ms(command: &Bytes) -> u64 {
        command::stamp_ms(command)
    }

    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<Reply, MachineError> {
        let outline = command::outline(command).map_err(damaged)?;

        // Remember the state before the command, for the invariants below.
        let closed = self.closed();
        let ShardMachine { opened, sealed, trimmed, records, .. } = *self;

        let outcome = match (outline, self.opened) {
            (Outline::Append { arrival, count }, Some(opened))
                if closed.is_none() || planted!(AppendAfterSeal) =>
            {
                Outcome::Appended(self.append(at, opened, arrival, count, command)?)
            }
            (Outline::Append { .. }, _) => Outcome::NoEffect(closed.unwrap_or(Closed::Waiting)),
            (Outline::Seal { stamp }, Some(opened)) => {
                Outcome::Sealed(self.seal(at, opened, stamp))
            }
            (Outline::Seal { .. }, None) => Outcome::NoEffect(Closed::Waiting),
            (Outline::Inherit, _) => Outcome::Inherited(self.inherit(at, command)?),
            (Outline::Trim { upto, last }, Some(_)) => {
                self.expired = self.expired.max(last);
                self.trim(at, upto)
            }
            (Outline::Trim { .. }, None) => Outcome::NoEffect(Closed::Waiting),
            (Outline::Fence { epoch, since }, _) => {
                self.key_use.raise(at.index, epoch, since);
                Outcome::Fenced
            }
            (Outline::Archived(archived), _) => self.set_archived(*archived),
            (Outline::Claim(claim), _) => self.claim(at, claim),
        };
        self.mark_applied(at);

        invariant!(opened.is_none() || opened == self.opened, "{at:?} opened the shard again");
        invariant!(sealed.is_none() || sealed == self.sealed, "{at:?} moved the seal");
        invariant!(closed.is_none() || records == self.records, "{at:?} added to a closed shard");
        invariant!(trimmed <= self.trimmed, "{at:?} moved the trim point back");

        // The window ages by the records' timestamps, not by a clock, so all replicas evict alike.
        let forgotten = self.window.evict(self.last_arrival);
        Ok(Reply { outcome, forgotten })
    }

    fn advance(&mut self, at: EntryId) {
        self.mark_applied(at);
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        Ok(checkpoint::encode(self))
    }

    fn restore(&mut self, from: Bytes) -> Result<(), MachineError> {
        *self = checkpoint::decode(self, from).map_err(MachineError)?;
        Ok(())
    }

    fn checkpoint_every_bytes(&self) -> u64 {
        CHECKPOINT_BYTES_MIN.max(self.window.bytes() as u64 * LOG_PER_WINDOW)
    }

    fn initial(&self) -> Option<ShardMachine> {
        // Only a shard without parents is open from its beginning.
        let opened = if self.parents.is_empty() { self.opened } else { None };
        let parents = self.parents.iter().map(|(parent, _)| *parent);
        Some(ShardMachine::before_first_entry(self.shard, opened, parents))
    }

    /// The last entry that may be purged. Once all records are trimmed or evicted (kept only in the
    /// archive), that is the last applied entry.
    fn purgeable(&self) -> Option<u64> {
        let trimmed = self.dispensable()?;
        if planted!(PurgeTooFar) {
            return self.applied_index();
        }
        let keeps_any = self.newest().is_some_and(|(newest, _)| newest > trimmed);
        if keeps_any { Some(trimmed) } else { self.applied_index() }
    }
}

fn damaged(error: impl std::fmt::Display) -> MachineError {
    MachineError(error.to_string())
}

#[cfg(test)]
mod tests;
