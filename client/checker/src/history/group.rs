//! What the members of one consumer group were handed, how their commits ended, and what the group
//! had stored. Only the simulation has such members; recordings lack them.
//!
//! Invariant: a commit is noted before it is sent. Must not judge.

use std::collections::HashMap;

use super::{History, RecordId, SequenceNumber, Stored};

/// Observations of a group that begins at the oldest records, and that nobody seeks.
#[derive(Debug, Default)]
pub struct Group {
    /// In the order of real time.
    pub batches: Vec<Batch>,
    /// The shard and its stored position, from reads of which each began after the previous one had
    /// ended.
    pub positions: Vec<(String, SequenceNumber)>,
    /// By shard: the highest epoch in any batch or read so far.
    epochs: HashMap<String, u64>,
}

/// A batch was handed out.
#[derive(Debug)]
pub struct Batch {
    /// To whom.
    pub member: String,
    /// Its id.
    pub id: u128,
    /// Its shard.
    pub shard: String,
    /// The epoch in which the member held the shard.
    pub epoch: u64,
    /// Its records; without an id if no client meant to put them.
    pub records: Vec<(SequenceNumber, Option<RecordId>)>,
    /// Where records expire: the latest that it can have been, in ms.
    pub latest: u64,
    /// The highest epoch of the shard that was known when the commit began, if one began.
    pub epoch_at_commit: Option<u64>,
    /// Whether the commit was confirmed.
    pub is_done: bool,
}

impl Group {
    /// Notes the item of a shard.
    pub fn note_item(&mut self, shard: &str, epoch: u64, position: SequenceNumber) {
        self.note_epoch(shard, epoch);
        self.positions.push((shard.to_owned(), position));
    }

    /// Notes that the commit of a batch begins. Returns whether its member is known to be deposed.
    pub fn note_commit(&mut self, batch: usize) -> bool {
        let batch = &mut self.batches[batch];
        batch.epoch_at_commit = self.epochs.get(&batch.shard).copied();
        batch.epoch_at_commit > Some(batch.epoch)
    }

    fn note_epoch(&mut self, shard: &str, epoch: u64) {
        let highest = self.epochs.entry(shard.to_owned()).or_default();
        *highest = epoch.max(*highest);
    }
}

impl History {
    /// Notes that a member was handed a batch, and returns its place in [`Group::batches`].
    pub fn note_batch(
        &mut self,
        member: &str,
        id: u128,
        (shard, epoch): (String, u64),
        records: Vec<Stored>,
    ) -> usize {
        let records = records.into_iter().map(|it| (it.position.number, self.find(&it.data)));
        let member = member.to_owned();
        let records = records.collect();
        let latest = self.latest_now();
        self.group.note_epoch(&shard, epoch);
        let epoch_at_commit = None;
        let is_done = false;
        let batch = Batch { member, id, shard, epoch, records, latest, epoch_at_commit, is_done };
        self.group.batches.push(batch);
        self.group.batches.len() - 1
    }
}
