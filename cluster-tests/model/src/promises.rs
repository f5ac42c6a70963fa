//! What must hold in every state. Each check returns the breach as a sentence. The names are those
//! of the checker.

use std::ops::ControlFlow::Break;

use tristream_proto::domain::HashKey;

use crate::state::{A1, A2, State, members, names, phase, stream};
use crate::steps::World;

type Check = fn(&World, &State) -> Option<String>;

pub(crate) const PROMISES: [(&str, Check); 6] = [
    ("acked_records_survive", acked_records_survive),
    ("nothing_stored_twice", nothing_stored_twice),
    ("order_per_key", order_per_key),
    ("ranges_tile", ranges_tile),
    ("one_writer_per_key", one_writer_per_key),
    ("heals_when_calm", heals_when_calm),
];

fn acked_records_survive(_: &World, state: &State) -> Option<String> {
    if state.has_wrong_ack {
        return Some("A retry was acknowledged with the wrong sequence number.".to_owned());
    }
    let has_ended = |shard| state.reader.is_some_and(|reader| reader.ended.contains(&shard));
    let mut unread = members(state.acked & !state.delivered);
    let lost = unread.find(|it| state.copies(it).all(|copy| has_ended(copy.number.shard)))?;
    Some(format!("Record {} is acknowledged, but the reader will never get it.", names(lost.bit)))
}

fn nothing_stored_twice(_: &World, state: &State) -> Option<String> {
    let twice = members(state.stored_twice()).next()?;
    if state.is_beyond_the_window() {
        return None;
    }
    Some(format!("Record {} is stored twice.", names(twice.bit)))
}

fn order_per_key(_: &World, state: &State) -> Option<String> {
    let stored = |record| state.copies(members(record).next()?).next();
    let second = stored(A2)?;
    let first = stored(A1)?;
    let breach = match () {
        () if state.delivered & (A1 | A2) == A2 => "the reader got it first",
        () if second.number <= first.number => "its sequence number is not higher",
        () if second.arrival < first.arrival => "its timestamp is earlier",
        () => return None,
    };
    Some(format!("Record a2 was put after a1, but {breach}."))
}

fn ranges_tile(_: &World, state: &State) -> Option<String> {
    let map = &stream(&state.view).map;
    let owners = |key| map.open().filter(|it| it.range.contains(HashKey(key))).count();
    let edges = map.open().flat_map(|it| [it.range.first.0, it.range.last.0.wrapping_add(1)]);
    let key = edges.chain([0]).find(|key| owners(*key) != 1)?;
    Some(format!("The map assigns hash key {key} to {} shards.", owners(key)))
}

fn one_writer_per_key(_: &World, state: &State) -> Option<String> {
    let open = || state.groups().filter(|it| it.machine.closed().is_none()).map(|it| &it.shard);
    open().find_map(|one| {
        let other = open().find(|it| it.id != one.id && one.range.contains(it.range.first))?;
        Some(format!(
            "Shards {} and {} both accept the same key.",
            one.id.index(),
            other.id.index()
        ))
    })
}

/// When nothing more will happen, all work is done. This finds dead ends, but not retries that
/// never end.
fn heals_when_calm(world: &World, state: &State) -> Option<String> {
    if state.is_beyond_the_window() || world.steps(state, true, &mut |_, _| Break(())).is_break() {
        return None;
    }
    let stream = stream(&state.view);
    let unusable =
        state.groups().find(|it| !it.is_closed_in(&stream.map) && it.machine.closed().is_some());
    let unacked = world.records() & !state.acked;
    let unread = world.records() & !state.delivered;
    Some(match unusable {
        _ if !stream.reshards.is_empty() => "A reshard will never be published.".to_owned(),
        Some(it) => {
            let shard = it.shard.id.index();
            let phase = phase(it);
            format!("The map assigns keys to shard {shard}, which will be {phase} forever.")
        }
        _ if state.reshards < world.bounds.reshards => "No further reshard can begin.".to_owned(),
        _ if unacked != 0 => format!("No shard will ever acknowledge {}.", names(unacked)),
        _ if unread != 0 && world.bounds.reader => {
            format!("The reader will never get {}.", names(unread))
        }
        _ => return None,
    })
}

/// A search that never reaches such a state has not tested the handover.
pub(crate) fn child_knows_a_parents_call(state: &State) -> bool {
    state.groups().filter(|it| it.machine.closed().is_none()).any(|group| {
        let mut known = members(!0).filter_map(|it| group.machine.find(it.origin));
        known.any(|number| number.shard != group.shard.id)
    })
}
