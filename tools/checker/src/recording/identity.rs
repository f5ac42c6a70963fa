//! Refuses recordings of streams that only share a name.
//!
//! A sequence number includes the second in which its shard was created, and the shards without
//! parents were all created with their stream. So the recordings of any program and any version
//! show which stream they mean. A note of the stream's creation also tells of an empty one.
//!
//! Invariant: a known child is never compared, because the cluster could be at fault for its
//! numbers.

use anyhow::bail;
use tristream_client::recording::Note;

use super::{LineNumber, Recording};
use crate::history::{Fact, History, Map, Name};

/// `creations` are the notes of the stream's creation, with their times.
pub(super) fn check(recording: &Recording, creations: &[(LineNumber, u64)]) -> anyhow::Result<()> {
    for &(line, created_ms) in creations {
        let (first, known_ms) = creations[0];
        if created_ms != known_ms {
            let lines = [first, line].map(|line| line.among(&recording.paths));
            return refuse(recording, lines, known_ms.abs_diff(created_ms).div_ceil(1_000));
        }
    }

    let history = &recording.history;
    if is_of_chaos(history) {
        return Ok(());
    }

    let has_parents = parenthood(history);
    let mut firsts = Map::default();
    for (event, fact) in history.facts().enumerate() {
        let position = match fact {
            Fact::Acked(_, place) | Fact::Processed(_, place) | Fact::Checkpoint(_, place) => {
                &history[place]
            }
            Fact::Read(_, seen) => history.position(seen),
            _ => continue,
        };
        let Some(second) = position.number.fields().map(|it| it.creation_second) else { continue };

        // A shard that is on no list can only be compared with itself.
        let unlisted = match has_parents.get(&position.shard) {
            Some(true) => continue,
            Some(false) => None,
            None => Some(position.shard),
        };
        let (first, known) = *firsts.entry(unlisted).or_insert((event, second));
        if second != known {
            let lines = [first, event].map(|event| recording.at(event));
            return refuse(recording, lines, known.abs_diff(second));
        }
    }
    Ok(())
}

/// `chaos` creates its stream under a new name, so the cluster is at fault for its numbers.
fn is_of_chaos(history: &History) -> bool {
    let mut notes = history.asides().iter().map(|aside| &aside.note);
    notes.any(|note| matches!(note, Note::Run(head) if head.kind == "chaos"))
}

/// Whether each shard that a list or a note names has parents.
fn parenthood(history: &History) -> Map<Name, bool> {
    let listed = history.listings().iter().flatten().map(|it| (&it.shard, &it.parents));
    let noted = history.asides().iter().filter_map(|aside| match &aside.note {
        Note::Map { opened } => Some(opened),
        _ => None,
    });

    let mut has_parents = Map::default();
    for (shard, parents) in listed.chain(noted.flatten().map(|it| (&it.shard, &it.parents))) {
        *has_parents.entry(Name::of(shard)).or_default() |= !parents.is_empty();
    }
    has_parents
}

fn refuse(recording: &Recording, [one, other]: [String; 2], seconds: u64) -> anyhow::Result<()> {
    bail!(
        "{one} and {other} are of two different streams named {}, which were created {seconds} s \
         apart. A recording is appended to, so use new files after you recreate a stream or its \
         cluster",
        recording.stream
    )
}
