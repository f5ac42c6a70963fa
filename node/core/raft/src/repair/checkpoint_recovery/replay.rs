//! Rebuilds the checkpoint at this replica's purge point by applying a peer's entries to the peer's
//! older checkpoint.
//!
//! Replicas take checkpoints at different entries, so a peer that has purged less may have none
//! that is both new enough and at or below the trim point. Invariant: only committed entries are
//! applied. The entry at the purge point is committed, so by Raft's Log Matching Property a peer
//! that holds it has only committed entries before it. Must not know what a command means.

use std::io;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::Mutex;
use tristream_log::EntryId;

use crate::any_machine::AnyMachine;
use crate::convert;
use crate::repair::ENTRIES_MAX;
use crate::replication::network::Connection;
use crate::types::RaftMembership;

/// How long to wait for each response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A machine that consensus does not use yet, or never will. A replay overwrites its state.
pub(crate) struct Replay<'a> {
    machine: &'a Mutex<dyn AnyMachine>,
    /// Its state before the first entry.
    initial: Bytes,
}

impl Replay<'_> {
    /// The `machine` must not have applied any entry.
    pub(crate) fn of(machine: &Mutex<dyn AnyMachine>) -> io::Result<Replay<'_>> {
        let initial = machine.lock().checkpoint().map_err(convert::bad)?;
        Ok(Replay { machine, initial })
    }

    /// The checkpoint that covers exactly the entries up to `end`, which must be committed.
    pub(crate) async fn checkpoint(
        &self,
        peer: &Connection,
        end: EntryId,
    ) -> anyhow::Result<Bytes> {
        let held = peer.fetch_entries(&[end.index], TIMEOUT).await?.ids;
        ensure!(held.contains(&end), "the peer does not have entry {end:?}");
        let (mut next, (mut membership, state)) = match peer.fetch_checkpoint(0, TIMEOUT).await? {
            Some((at, checkpoint)) => (at.index + 1, convert::decode_checkpoint(checkpoint)?),
            None => (0, (RaftMembership::default(), self.initial.clone())),
        };
        ensure!(next <= end.index + 1, "the peer now has a newer checkpoint");
        self.machine.lock().restore(state)?;
        while next <= end.index {
            let indexes: Vec<u64> = (next..=end.index).take(ENTRIES_MAX).collect();
            let mut entries = peer.fetch_entries(&indexes, TIMEOUT).await?.entries;
            // The peer omits the entries that it cannot read.
            let intact = entries.iter().zip(&indexes).take_while(|(it, at)| it.id.index == **at);
            entries.truncate(intact.count());
            next = entries.last().with_context(|| format!("no entry {next}"))?.id.index + 1;
            for entry in entries {
                let at = entry.id;
                let mut machine = self.machine.lock();
                match convert::from_log(entry)?.payload {
                    EntryPayload::Normal(command) => drop(machine.apply(at, &command.0)?),
                    EntryPayload::Blank => machine.advance(at),
                    EntryPayload::Membership(config) => {
                        membership = RaftMembership::new(Some(convert::log_id(at)), config);
                        machine.advance(at);
                    }
                }
            }
        }
        Ok(convert::encode_checkpoint(&membership, &self.machine.lock().checkpoint()?))
    }
}
