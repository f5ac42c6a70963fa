//! Lists what a rewrite must copy: live entries, live marks, and truncations and removals that are
//! still needed.
//!
//! Pure. Invariant: the list is a consistent snapshot of the index, taken while the state lock is
//! held. Must not read files.

use std::collections::BTreeMap;

use tristream_proto::domain::GroupId;

use crate::frame::What;
use crate::group::{Group, Place};
use crate::segment::footer::Trailer;
use crate::state::{Segment, Shadow, State};

/// The frames to copy.
pub(super) struct Plan {
    /// Sequence number of the new segment.
    pub(super) sequence: u64,
    /// The last batch before the new segment.
    pub(super) follows: u64,
    /// The last batch in the new segment.
    pub(super) upto: u64,
    /// Truncations and removals that hide entries of older segments.
    pub(super) shadows: Vec<Shadow>,
    pub(super) groups: BTreeMap<GroupId, Part>,
    /// The place of the list of dropped batches, if it is in one of the source segments.
    pub(super) dropped_batches: Option<Place>,
    sources: Vec<u64>,
    /// The bytes of the listed entries.
    live_bytes: u64,
}

/// The frames of one group.
#[derive(Default)]
pub(super) struct Part {
    pub(super) pieces: Vec<Piece>,
    /// The places of the repair frames that replace damaged entries, by entry index.
    pub(super) repairs: BTreeMap<u64, Place>,
    pub(super) marks: Vec<(What, Place)>,
}

/// Consecutive entries in one source segment.
#[derive(Clone, Copy)]
pub(super) struct Piece {
    pub(super) segment: u64,
    pub(super) salt: u32,
    pub(super) trailer: Trailer,
    pub(super) table_at: u64,
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) bytes: u64,
}

impl Plan {
    /// Makes the list. Returns `None` while a source has damaged or unreadable entries, or entries
    /// whose removal is still queued.
    pub(super) fn make(state: &mut State, sources: &[u64], shadows: Vec<Shadow>) -> Option<Plan> {
        let known: Vec<&Segment> =
            sources.iter().filter_map(|sequence| state.segments.get(sequence)).collect();
        let quiet = known.iter().all(|known| known.dying == 0);
        let first = known.first()?;
        let last = known.last()?;
        let follows = first.header.follows;
        let upto = last.last_batch;
        if !quiet || known.len() < sources.len() || follows >= upto {
            return None;
        }

        let mut groups = BTreeMap::new();
        for (id, group) in &state.groups {
            let part = part(state, group, sources)?;
            if !part.pieces.is_empty() || !part.marks.is_empty() {
                groups.insert(*id, part);
            }
        }

        let dropped_batches = state.dropped_batches.as_ref().and_then(|kept| kept.place);
        let dropped_batches = dropped_batches.filter(|place| sources.contains(&place.segment));

        let sequence = state.take_sequence();
        let live_bytes = live_bytes(state, sources);
        let sources = sources.to_vec();
        Some(Plan {
            sequence,
            follows,
            upto,
            shadows,
            groups,
            dropped_batches,
            sources,
            live_bytes,
        })
    }

    /// Whether over half of the listed entries have been removed since. That is usual when a stream
    /// is deleted, because its shards are removed one by one. Starting again is then cheaper than
    /// finishing.
    pub(super) fn is_mostly_dead(&self, state: &State) -> bool {
        live_bytes(state, &self.sources) * 2 < self.live_bytes
    }
}

fn live_bytes(state: &State, sources: &[u64]) -> u64 {
    sources.iter().filter_map(|sequence| state.segments.get(sequence)).map(|it| it.live_bytes).sum()
}

/// Lists a group's live frames in `sources`. Returns `None` if one of its entries there awaits
/// repair.
fn part(state: &State, group: &Group, sources: &[u64]) -> Option<Part> {
    let mut part = Part::default();
    for run in group.runs().filter(|run| sources.contains(&run.segment)) {
        let known = state.segments.get(&run.segment)?;
        part.pieces.push(Piece {
            segment: run.segment,
            salt: known.header.salt,
            trailer: known.trailer()?,
            table_at: run.table_at,
            first: run.first,
            count: run.count,
            bytes: run.bytes,
        });
        let is_damaged = group.faulty.range(run.first..run.end()).next().is_some();
        let is_unreadable = group.unreadable.range(run.first..run.end()).next().is_some();
        if is_damaged || is_unreadable {
            return None;
        }
        let repairs = group.repairs.range(run.first..run.end());
        part.repairs.extend(repairs.map(|(index, place)| (*index, *place)));
    }
    let here = |(_, place): &(What, Place)| sources.contains(&place.segment);
    let is_entry = |what: &What| match what {
        What::Repair { id, .. } => part.repairs.contains_key(&id.index),
        _ => false,
    };
    part.marks = group.marks().into_iter().filter(here).collect();
    let marks = std::mem::take(&mut part.marks).into_iter();
    part.marks = marks.filter(|(what, _)| !is_entry(what)).collect();
    Some(part)
}
