//! What a surviving replica says about the end of its shard, and the commands with which a recovery
//! seals it.

use std::io;

use prost::Message;
use serde::{Deserialize, Serialize};
use tristream_archive::{Archive, Wait, archived_end, object};
use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::{NodeId, SequenceNumber, Shard, Timestamp};
use tristream_proto::wire::{ArchivedShard, LogId, ShardCut};
use tristream_raft::Machine;
use tristream_raft::salvage::{self, Refounding, Remains};

use super::command;
use super::handle::archiving::last_span;
use super::machine::ShardMachine;
use super::rebuild::opening;

/// The state of a shard after all usable entries of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct End {
    /// `None` while it waits for its parents.
    pub creation_second: Option<u64>,
    /// `None` unless it is sealed.
    pub closed_second: Option<u64>,
    /// The timestamp of its newest record.
    pub last_arrival: Timestamp,
    /// The sequence number of its newest record.
    pub last_number: Option<SequenceNumber>,
    /// Its encoded [`ArchivedShard`].
    #[serde(default)]
    archived: Vec<u8>,
}

/// Reads a replica up to the first batch whose data key is newer than `epoch_max`, which nobody can
/// decrypt.
#[boxed]
pub async fn examine(shard: &Shard, log: &GroupLog, epoch_max: u32) -> io::Result<(Remains, End)> {
    let (remains, machine) = salvage::examine(
        log,
        || Ok(ShardMachine::new(shard)),
        |machine| machine.key_use().used.keys().all(|epoch| *epoch <= epoch_max),
        |command| command::key_epoch(command).is_ok_and(|epoch| epoch > Some(epoch_max)),
    )
    .await?;
    Ok((remains, End::of(&machine)))
}

impl End {
    fn of(machine: &ShardMachine) -> End {
        End {
            creation_second: machine.opened().map(|opened| opened.creation_second),
            closed_second: machine.sealed().map(|sealed| sealed.closed_second),
            last_arrival: machine.last_arrival(),
            last_number: machine.last_sequence_number(),
            archived: machine.archived().encode_to_vec(),
        }
    }

    /// Adds commands that release the archived objects which a `later` state of the shard has
    /// released, because they may have been deleted. Returns whether it added any commands.
    pub fn release(&self, later: &ArchivedShard, log: &mut Refounding) -> io::Result<bool> {
        let Some(released) = released(ArchivedShard::decode(&*self.archived)?, later) else {
            return Ok(false);
        };
        log.push::<ShardMachine>(&command::trim(released.kept_from - 1));
        log.push::<ShardMachine>(&command::archived(&released));
        Ok(true)
    }

    /// Adds the opening and the seal that the replica lacks. Returns the second in which the shard
    /// is closed.
    pub fn seal(&self, shard: &Shard, now: Timestamp, log: &mut Refounding) -> io::Result<u64> {
        if self.creation_second.is_none() && !shard.parents.is_empty() {
            End::default().open(shard, log)?;
        }
        let closed = shard.closed_second.map_or(now, |second| Timestamp(second * 1000));
        let closed = closed.max(self.last_arrival);
        Ok(self.closed_second.unwrap_or_else(|| {
            log.push::<ShardMachine>(&command::seal(closed));
            closed.seconds().max(shard.creation_second)
        }))
    }

    /// Adds the opening of a child of this shard.
    pub fn open(&self, child: &Shard, log: &mut Refounding) -> io::Result<()> {
        opening(child, self.last_arrival).map(|command| log.push::<ShardMachine>(&command))
    }
}

/// The next revision of `own`, without the objects that `later` has released. `None` if there are
/// none.
fn released(mut own: ArchivedShard, later: &ArchivedShard) -> Option<ArchivedShard> {
    let kept_from =
        Some(later.kept_from.min(archived_end(&own))).filter(|it| *it > own.kept_from)?;
    // Keep the newest span even if it has expired, because new objects continue its numbering.
    let expired = own.spans.partition_point(|span| span.end <= kept_from);
    own.spans.drain(..expired.min(own.spans.len() - 1));
    let span = &mut own.spans[0];
    (span.first, span.expired_bytes) = match later.spans.first() {
        Some(kept) if kept_from < span.end => (kept.first, kept.expired_bytes),
        _ => (span.next, span.bytes),
    };
    Some(ArchivedShard { kept_from, revision: own.revision + 1, ..own })
}

/// A shard as the archive has it: its state in the newest restore point, and the objects that
/// followed.
pub struct Archived(ShardMachine);

impl Archived {
    /// Reads up to the first batch whose data key is newer than `epoch_max`. `None` if there is no
    /// usable record.
    #[boxed]
    pub async fn read(
        archive: &Archive,
        prefix: &str,
        shard: &Shard,
        cut: Option<&ShardCut>,
        epoch_max: u32,
    ) -> anyhow::Result<Option<Archived>> {
        let mut machine = ShardMachine::new(shard);
        match cut {
            Some(cut) if cut.key_epoch > epoch_max => return Ok(None),
            Some(cut) => machine.restore(cut.state.clone())?,
            None => {
                drop(machine.apply(EntryId::default(), &opening(shard, Timestamp::default())?)?)
            }
        }

        let mut archived = ArchivedShard::clone(&machine.archived());
        if machine.sealed().is_none() {
            let span = last_span(&mut archived, prefix);
            if span.first < span.next {
                span.end =
                    archive.header(&object::key(prefix, shard.group, span.next - 1)).await?.end();
            }
            archive.follow(shard.group, span, u64::MAX).await?;
        }

        let objects = archive.objects(shard.group, &archived, Wait::AndPrefetch).patient();
        loop {
            let before = machine.applied_index();
            for entry in objects.read(before.map_or(0, |last| last + 1), usize::MAX).await? {
                if command::key_epoch(&entry.payload)? > Some(epoch_max) {
                    break;
                }
                let LogId { term, node, index } = entry.id.unwrap_or_default();
                machine.apply(EntryId { term, node: NodeId(node), index }, &entry.payload)?;
                archive.passed(shard.group, index..index + 1);
            }
            if machine.applied_index() == before {
                break;
            }
        }

        machine.move_to(archived);
        Ok((machine.records() > 0).then(|| Archived(machine.without_window())))
    }

    /// The shard's last archived entry.
    pub fn last(&self) -> EntryId {
        self.0.applied().unwrap_or_default()
    }

    /// The shard's state after its last archived entry.
    pub fn end(&self) -> End {
        End::of(&self.0)
    }

    /// Makes `log` begin with a checkpoint of this state, to which the commands already added to
    /// `log` are applied.
    pub fn continue_in(&self, log: &mut Refounding) -> io::Result<()> {
        log.begin_with(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::wire::ArchivedSpan;

    use super::*;

    /// Each object has two entries, and each prefix three objects.
    fn state(objects: u64, kept_from: u64) -> ArchivedShard {
        let span = |at: u64| {
            let next = (objects - 3 * at).min(3);
            let first = (kept_from / 2).saturating_sub(3 * at);
            let prefix = at.to_string();
            let end = 2 * (3 * at + next);
            ArchivedSpan { prefix, first, next, end, expired_bytes: first, bytes: next }
        };
        let last = (objects - 1) / 3;
        let spans = ((kept_from / 6).min(last)..=last).map(span).collect();
        ArchivedShard { spans, kept_from, ..Default::default() }
    }

    #[test]
    fn a_survivor_gives_up_exactly_the_objects_that_the_lost_nodes_had() {
        let deleted = ArchivedShard { kept_from: u64::MAX, ..Default::default() };
        for objects in 1..=8 {
            for own in 0..=2 * objects {
                for later in (0..=16).map(|from| state(8, from)).chain([deleted.clone()]) {
                    let from = Some(later.kept_from.min(2 * objects)).filter(|from| *from > own);
                    let expected =
                        from.map(|from| ArchivedShard { revision: 1, ..state(objects, from) });
                    assert_eq!(released(state(objects, own), &later), expected);
                }
            }
        }
        assert_eq!(released(ArchivedShard::default(), &deleted), None);
    }
}
