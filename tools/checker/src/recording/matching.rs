//! Tells the records of a recording apart, although users send the same data twice.
//!
//! Each place that was read is matched with the record that was acknowledged there, or else with
//! one of unknown outcome: the lowest places with those that were sent first, so that no correct
//! run is accused. A place without a match was written by a client that did not record; if all
//! clients recorded, it is a phantom.

use crate::history::{Data, Fact, History, Key, Map, Origin, RecordId, Seen, Set, Sighting};

/// The places that no recorded call explains.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unexplained {
    pub(super) foreign: usize,
    /// Those of them that have the contents of a recorded record: it was put twice, or stored
    /// twice.
    pub(super) doubtful: usize,
}

/// The calls that sent one record.
#[derive(Clone, Copy, Default)]
struct Calls {
    sent: u32,
    refused: u32,
    is_acked: bool,
}

/// The records of equal key and data.
struct Equals {
    first: RecordId,
    /// Each once for every unacknowledged place at which it may be. The last was sent first.
    untold: Vec<RecordId>,
}

/// Gives each sighting of the history its origin.
pub(super) fn match_reads(history: &mut History) -> Unexplained {
    let mut calls = vec![Calls::default(); history.records().len()];
    // By place.
    let mut acked = vec![None; history.positions().len()];
    for fact in history.facts() {
        match fact {
            Fact::Sent(id) => calls[id.index()].sent += 1,
            Fact::Refused(id, _) => calls[id.index()].refused += 1,
            Fact::Acked(id, place) => {
                calls[id.index()].is_acked = true;
                acked[place.index()].get_or_insert(id);
            }
            _ => {}
        }
    }

    let mut origins = vec![Origin::Foreign; history.sightings().len()];
    let mut unacked = Vec::new();
    for seen in history.sightings() {
        let Sighting { place, key, data } = history[seen];
        let Some(id) = acked[place.index()] else {
            unacked.push(seen);
            continue;
        };
        let is_same = history[id].data == data && history[id].key.is_none_or(|sent| sent == key);
        origins[seen.index()] = if is_same { Origin::Put(id) } else { Origin::Altered };
    }

    let mut equals = equals_of(history, &unacked, &calls);
    let mut unexplained = Unexplained::default();
    unacked.sort_by_key(|seen| history.position(*seen));
    for seen in unacked {
        let Sighting { key, data, .. } = history[seen];
        let contents = [(Some(key), data), (None, data)];
        if let Some(id) = contents.iter().find_map(|it| equals.get_mut(it)?.untold.pop()) {
            origins[seen.index()] = Origin::Put(id);
            continue;
        }

        unexplained.foreign += 1;
        if let Some(equals) = contents.iter().find_map(|it| equals.get(it)) {
            unexplained.doubtful += 1;
            origins[seen.index()] = Origin::Copy(equals.first);
        }
    }

    history.set_origins(origins);
    unexplained
}

/// The records that have the data of one of these sightings, by key and data.
fn equals_of(
    history: &History,
    wanted: &[Seen],
    calls: &[Calls],
) -> Map<(Option<Key>, Data), Equals> {
    let wanted: Set<Data> = wanted.iter().map(|seen| history[*seen].data).collect();
    let mut all = Map::default();
    for id in history.ids().rev().filter(|id| wanted.contains(&history[*id].data)) {
        let Calls { sent, refused, is_acked } = calls[id.index()];
        let untold = sent.saturating_sub(refused + u32::from(is_acked));

        let equals = all.entry((history[id].key, history[id].data));
        let equals = equals.or_insert_with(|| Equals { first: id, untold: Vec::new() });
        equals.first = id;
        equals.untold.extend(std::iter::repeat_n(id, untold as usize));
    }
    all
}
