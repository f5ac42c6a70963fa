//! Refuses recordings of streams that only share a name.
//!
//! A sequence number includes the second in which its shard was created, and the shards without
//! parents were all created with their stream. So the recordings of any program and any version
//! show which stream they mean. A note of the stream's creation also tells of an empty one.
//!
//! Invariant: a known child is never compared, because the cluster could be at fault for its
//! numbers.

use std::collections::HashMap;

use anyhow::ensure;
use tristream_client::domain::SequenceNumber;
use tristream_client::recording::{Event, Note};

use super::{Act, Place, Recording};

pub(super) fn check(recording: &Recording) -> anyhow::Result<()> {
    let mut has_parents = HashMap::<&str, bool>::new();
    for line in recording.lines() {
        if let Event::Shards { shards } | Event::Note(Note::Map { opened: shards }) = &line.event {
            for it in shards {
                *has_parents.entry(&it.shard).or_default() |= !it.parents.is_empty();
            }
        }
    }
    let mut firsts = HashMap::new();
    let mut first_note = None;
    for place in &recording.lines {
        if let Event::Note(Note::Stream { created_ms }) = place.line.event {
            let (first, known) = *first_note.get_or_insert((place, created_ms));
            compare(recording, [first, place], known.abs_diff(created_ms).div_ceil(1_000))?;
        }
        let Some((shard, second)) = creation(place) else { continue };
        // A shard that is on no list can only be compared with itself.
        let unlisted = match has_parents.get(shard) {
            Some(true) => continue,
            Some(false) => None,
            None => Some(shard),
        };
        let (first, known) = *firsts.entry(unlisted).or_insert((place, second));
        compare(recording, [first, place], known.abs_diff(second))?;
    }
    Ok(())
}

fn compare(
    recording: &Recording,
    [first, place]: [&Place; 2],
    seconds_apart: u64,
) -> anyhow::Result<()> {
    ensure!(
        seconds_apart == 0,
        "{} and {} are of two different streams named {}, which were created {} s apart. A \
             recording is appended to, so use new files after you recreate a stream or its cluster",
        recording.at(first),
        recording.at(place),
        recording.stream,
        seconds_apart
    );
    Ok(())
}

/// The shard that a line is about, and the second of its creation.
fn creation(place: &Place) -> Option<(&str, u64)> {
    let (shard, number) = match (&place.line.event, &place.act) {
        (Event::Ok { shard, sequence_number, .. }, _)
        | (Event::Observed { shard, sequence_number, .. }, _) => (shard, sequence_number),
        (_, Some(Act::Processed { at, .. } | Act::Checkpoint { at, .. })) => {
            (&at.shard, &at.number.0)
        }
        _ => return None,
    };
    Some((shard, number.parse::<SequenceNumber>().ok()?.creation_second))
}
