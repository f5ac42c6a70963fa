//! What the members of one consumer group were handed, how their commits ended, and what the group
//! had stored. Recordings lack it.
//!
//! Invariant: a commit is noted before it is sent. Must not judge.

use std::collections::BTreeMap;

use super::{History, Map, Name, RecordId, SequenceNumber, Stored};

/// Observations of a group that begins at the oldest records, and that nobody seeks.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// In the order of real time.
    pub batches: Vec<Batch>,
    /// The shard and its stored position, from reads of which each began after the previous one had
    /// ended.
    pub positions: Vec<(String, SequenceNumber)>,
    /// By shard: the highest epoch in any batch or read so far.
    epochs: BTreeMap<String, u64>,
    /// How many batches there have been.
    count: usize,
}

/// A batch was handed out.
#[derive(Clone, Debug)]
pub struct Batch {
    /// How many came before it.
    number: usize,
    /// To whom.
    pub member: String,
    /// Its id.
    pub id: u128,
    /// Its shard.
    pub shard: String,
    /// The epoch in which the member held the shard.
    pub epoch: u64,
    /// Its records; without an id if they are invented or forgotten.
    pub records: Vec<(SequenceNumber, Option<RecordId>)>,
    /// Whether it has a record that no client meant to put.
    pub has_invented: bool,
    /// Where records expire: the latest that it can have been, in ms.
    pub latest: u64,
    /// The highest epoch of the shard that was known when the commit began, if one began.
    pub epoch_at_commit: Option<u64>,
    /// Whether the commit was confirmed.
    pub is_done: bool,
    /// Whether the member has committed it, tried to, or dropped it.
    is_over: bool,
}

impl Group {
    /// Notes the item of a shard.
    pub fn note_item(&mut self, shard: &str, epoch: u64, position: SequenceNumber) {
        self.note_epoch(shard, epoch);
        self.positions.push((shard.to_owned(), position));
    }

    /// Notes that the commit of a batch begins. Returns whether its member is known to be deposed.
    pub fn note_commit(&mut self, number: usize) -> bool {
        let index = self.index_of(number);
        let batch = &mut self.batches[index];
        batch.epoch_at_commit = self.epochs.get(&batch.shard).copied();
        batch.epoch_at_commit > Some(batch.epoch)
    }

    /// Notes that the member does no more with a batch, and whether a commit was confirmed.
    pub fn note_end(&mut self, number: usize, is_done: bool) {
        let index = self.index_of(number);
        self.batches[index].is_done = is_done;
        self.batches[index].is_over = true;
    }

    /// A batch is not forgotten before it is over.
    fn index_of(&self, number: usize) -> usize {
        self.batches.partition_point(|batch| batch.number < number)
    }

    fn note_epoch(&mut self, shard: &str, epoch: u64) {
        let highest = self.epochs.entry(shard.to_owned()).or_default();
        *highest = epoch.max(*highest);
    }

    /// By shard: the highest number that was handed out.
    pub(crate) fn fronts(&self) -> Map<Name, SequenceNumber> {
        let mut fronts = Map::default();
        for batch in &self.batches {
            let Some((last, _)) = batch.records.last() else { continue };
            let front = fronts.entry(Name::of(&batch.shard)).or_insert(*last);
            *front = (*last).max(*front);
        }
        fronts
    }

    /// A copy in which the records have these new ids.
    pub(super) fn renumbered(&self, ids: &[Option<RecordId>]) -> Group {
        let mut copy = self.clone();
        for (_, id) in copy.batches.iter_mut().flat_map(|batch| &mut batch.records) {
            *id = id.and_then(|id| ids[id.index()]);
        }
        copy
    }

    /// Keeps what later events must be compared with: the last batch and position of each shard,
    /// the batches that a member still has, and those with a record that is not forgotten.
    pub(crate) fn forget_settled(&mut self) {
        let last: BTreeMap<String, usize> =
            self.batches.iter().map(|batch| (batch.shard.clone(), batch.number)).collect();
        self.batches.retain(|batch| {
            let has_record = batch.records.iter().any(|(_, id)| id.is_some());
            has_record || !batch.is_over || last[&batch.shard] == batch.number
        });

        let positions: BTreeMap<String, SequenceNumber> = self.positions.drain(..).collect();
        self.positions.extend(positions);
    }
}

impl History {
    /// Notes that a member was handed a batch, and returns the number by which the group knows it.
    pub fn note_batch(
        &mut self,
        member: &str,
        id: u128,
        (shard, epoch): (String, u64),
        stored: Vec<Stored>,
    ) -> usize {
        let mut records = Vec::with_capacity(stored.len());
        let mut has_invented = false;
        for Stored { position, data, .. } in &stored {
            let id = self.find(data);
            has_invented |= id.is_none() && !self.is_settled(position);
            records.push((position.number, id));
        }

        let number = self.group.count;
        self.group.count += 1;
        self.group.note_epoch(&shard, epoch);
        self.group.batches.push(Batch {
            number,
            member: member.to_owned(),
            id,
            shard,
            epoch,
            records,
            has_invented,
            latest: self.latest_now(),
            epoch_at_commit: None,
            is_done: false,
            is_over: false,
        });
        number
    }
}
