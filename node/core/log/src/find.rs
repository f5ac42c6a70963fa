//! Finds the first entry at or after a timestamp, for readers that start at a given time.
//!
//! Invariant: if a group's timestamps never decrease, every entry before the result is older than
//! the requested time, and the first timestamped entry at or after the result is at least as new as
//! that time. Must not change the log.

use std::io;

use tristream_base::disk::File;
use tristream_proto::domain::GroupId;

use super::Shared;
use super::fetch::fetch_head;
use super::frame::Head;
use super::group::Run;
use super::segment::footer::{Trailer, offset_of};
use super::state::{State, Stop, removed};

/// How many times a search is retried because compaction removed a segment meanwhile.
const TRIES_MAX: usize = 16;

/// Where the entry may be.
enum Candidate {
    Nowhere,
    /// An entry whose stamp is in memory.
    Index(u64),
    Run {
        run: Run,
        trailer: Trailer,
        salt: u32,
    },
}

impl Shared {
    pub(super) async fn find_stamp(
        &self,
        group: GroupId,
        stamp_ms: u64,
    ) -> io::Result<Option<u64>> {
        let mut from = 0;
        let mut tries = 0;
        loop {
            let candidate = candidate(&self.state.lock(), group, stamp_ms, from)?;
            let (run, trailer, salt) = match candidate {
                Candidate::Nowhere => return Ok(None),
                Candidate::Index(index) => return Ok(Some(index)),
                Candidate::Run { run, trailer, salt } => (run, trailer, salt),
            };
            match self.search(group, &run, &trailer, salt, stamp_ms).await? {
                Some(Some(index)) => return Ok(Some(index)),
                // The run matched only because its `stamp_max` came from an entry that was since
                // removed. Continue after the run.
                Some(None) => from = run.end(),
                None => tries += 1,
            }
            if tries > TRIES_MAX {
                return Err(io::Error::other(format!(
                    "group {group}: its segments are being moved faster than they can be read: \
                     try again"
                )));
            }
        }
    }

    /// Does a binary search over a run's frame heads on disk. Returns `None` if compaction has
    /// removed the segment, and `Some(None)` if all entries of the run are older than `stamp_ms`.
    async fn search(
        &self,
        group: GroupId,
        run: &Run,
        trailer: &Trailer,
        salt: u32,
        stamp_ms: u64,
    ) -> io::Result<Option<Option<u64>>> {
        let Some(file) = self.file(run.segment)? else { return Ok(None) };
        let mut low = 0;
        let mut high = run.count;
        while low < high {
            let middle = low + (high - low) / 2;
            let mut at = middle;
            // Find the next entry that has a timestamp, skipping damaged heads.
            let stamp = loop {
                if at == high {
                    break None;
                }
                let head = read_head(&*file, trailer, run.table_at + at, salt).await;
                let head =
                    head.or_else(|error| self.skip_if_repaired(group, run.first + at, error))?;
                match head.map_or(0, |head| head.stamp_ms) {
                    0 => at += 1,
                    stamp => break Some(stamp),
                }
            };
            match stamp {
                Some(stamp) if stamp < stamp_ms => low = at + 1,
                _ => high = middle,
            }
        }
        Ok(Some((low < run.count).then_some(run.first + low)))
    }

    /// A search fails at an entry that cannot be read, until a repair has replaced that entry. Then
    /// it skips the entry like one with a damaged head.
    fn skip_if_repaired(
        &self,
        group: GroupId,
        index: u64,
        error: io::Error,
    ) -> io::Result<Option<Head>> {
        let is_repaired = {
            let state = self.state.lock();
            state.groups.get(&group).is_some_and(|known| known.repairs.contains_key(&index))
        };
        if is_repaired { Ok(None) } else { Err(self.blame(group, index, error)) }
    }
}

/// The head of the entry in this `row` of a footer's table; `None` when it is damaged.
async fn read_head(
    file: &dyn File,
    trailer: &Trailer,
    row: u64,
    salt: u32,
) -> io::Result<Option<Head>> {
    let Some(position) = trailer.read_positions(file, row, 1).await?.pop() else { return Ok(None) };
    fetch_head(file, salt, offset_of(position)).await
}

fn candidate(state: &State, group: GroupId, stamp_ms: u64, from: u64) -> io::Result<Candidate> {
    if let Some(stop @ Stop::Failed(_)) = &state.stop {
        return Err(stop.error());
    }
    let Some(known) = state.groups.get(&group) else { return Ok(Candidate::Nowhere) };
    if known.removed {
        return Err(removed(group));
    }
    let mut runs = known.runs().filter(|run| run.first >= from);
    if let Some(run) = runs.find(|run| run.stamp_max >= stamp_ms.max(1))
        && let Some(account) = state.segments.get(&run.segment)
        && let Some(trailer) = account.trailer()
    {
        return Ok(Candidate::Run { run: *run, trailer, salt: account.header.salt });
    }
    let mut unstamped = None;
    for (index, slot) in known.young_slots() {
        match slot.stamp_ms {
            0 => unstamped = unstamped.or(Some(index)),
            stamp if stamp >= stamp_ms => return Ok(Candidate::Index(unstamped.unwrap_or(index))),
            _ => unstamped = None,
        }
    }
    Ok(Candidate::Nowhere)
}
