//! What a surviving replica says about the end of its shard, and the commands with which a recovery seals it.

use std::io;

use serde::{Deserialize, Serialize};
use tristream_boxed::boxed;
use tristream_log::GroupLog;
use tristream_proto::domain::{SequenceNumber, Shard, Timestamp};
use tristream_raft::salvage::{self, Refounding, Remains};

use super::command;
use super::machine::ShardMachine;
use super::rebuild::opening;

/// The state of a shard after all usable entries of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct End {
    /// `None` while it waits for its parents.
    pub creation_second: Option<u64>,
    /// `None` unless it is sealed.
    pub closed_second: Option<u64>,
    /// The timestamp of its newest record.
    pub last_arrival: Timestamp,
    /// The number of that record.
    pub last_number: Option<SequenceNumber>,
}

/// Reads a replica up to the first batch whose data key is newer than `epoch_max`, which nobody can decrypt.
#[boxed]
pub async fn examine(shard: &Shard, log: &GroupLog, epoch_max: u32) -> io::Result<(Remains, End)> {
    let (remains, machine) = salvage::examine(
        log,
        || Ok(ShardMachine::new(shard)),
        |machine| machine.key_use().used.keys().all(|epoch| *epoch <= epoch_max),
        |command| command::key_epoch(command).is_ok_and(|epoch| epoch > Some(epoch_max)),
    )
    .await?;
    let end = End {
        creation_second: machine.opened().map(|opened| opened.creation_second),
        closed_second: machine.sealed().map(|sealed| sealed.closed_second),
        last_arrival: machine.last_arrival(),
        last_number: machine.last_sequence_number(),
    };
    Ok((remains, end))
}

impl End {
    /// Adds the opening and the seal that the replica lacks. Returns the second in which the shard is closed.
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
