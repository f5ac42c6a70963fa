//! How far each reader is behind: the acked records that lie beyond its place in their shard.
//!
//! Invariant: a reader that does not begin at the oldest record owes only what was acked after it
//! began. Must not judge: a reader may pass a record without getting it.

use std::collections::{BTreeSet, HashMap};

use serde::Serialize;
use tristream_client::recording::{Event, Note};

use super::{Span, Timeline};
use crate::recording::Act;

/// Readers that are shown: the last ones, which read back what the others may not have.
const LANES_MAX: usize = 12;
/// Steps of time in a reader's curve.
const POINTS_MAX: u64 = 5_000;

#[derive(Debug, Serialize)]
pub(super) struct Reader {
    name: String,
    #[serde(flatten)]
    span: Span,
    /// Whether it said that it ends. If not, its span ends with its last line.
    ended: bool,
    /// Times, each with the records that it had read by then, and those that it had yet to read.
    points: Vec<(u64, u64, usize)>,
}

/// A sequence number, in an order in which a longer one is greater.
type Number<'a> = (usize, &'a str);

/// A reader's place in a shard, and the acked records beyond it.
#[derive(Default)]
struct Progress<'a> {
    place: Number<'a>,
    beyond: BTreeSet<Number<'a>>,
}

pub(super) fn of(run: &Timeline<'_>) -> Vec<Reader> {
    let mut all = Vec::<(&str, Span, bool)>::new();
    for ((at, by, event), act) in run.events().zip(run.recording.acts()) {
        let span = || Span { from: at, to: run.ends[by] };
        match (event, act) {
            (Event::Reading { from_oldest }, _) => all.push((by, span(), *from_oldest)),
            // All runs of an application's consumer share a lane.
            (_, Some(Act::Processed { group, .. })) => {
                match all.iter_mut().find(|it| it.0 == group) {
                    Some((_, known, _)) => known.to = known.to.max(at),
                    None => all.push((group, span(), true)),
                }
            }
            _ => {}
        }
    }
    let shown = all.iter().skip(all.len().saturating_sub(LANES_MAX));
    shown.map(|&(name, span, from_oldest)| follow(run, name, span, from_oldest)).collect()
}

fn follow(run: &Timeline<'_>, name: &str, span: Span, from_oldest: bool) -> Reader {
    let from = span.from;
    let grain = span.length() / POINTS_MAX + 1;
    let mut reader = Reader { name: name.to_owned(), span, ended: false, points: Vec::new() };
    let mut shards: HashMap<&str, Progress<'_>> = HashMap::new();
    let mut read = 0;
    let mut behind = 0;

    let lines = run.events().zip(run.recording.acts());
    for ((at, by, event), act) in lines.filter(|((at, ..), _)| *at <= span.to) {
        let (by, got) = match (event, act) {
            (Event::Observed { shard, sequence_number, .. }, _) => {
                (by, Some((shard, sequence_number)))
            }
            (_, Some(Act::Processed { group, at })) => {
                (group.as_str(), Some((&at.shard, &at.number.0)))
            }
            _ => (by, None),
        };

        match event {
            Event::Ok { shard, sequence_number, .. } if from_oldest || at >= from => {
                let Progress { place, beyond } = shards.entry(shard).or_default();
                let number = (sequence_number.len(), sequence_number.as_str());
                behind += usize::from(number > *place && beyond.insert(number));
            }
            _ if by != name => continue,
            _ if let Some((shard, sequence_number)) = got => {
                let Progress { place, beyond } = shards.entry(shard).or_default();
                *place = (sequence_number.len(), sequence_number.as_str());
                while beyond.first().is_some_and(|first| first <= place) {
                    beyond.pop_first();
                    behind -= 1;
                }
                read += 1;
            }
            Event::Note(Note::End) => reader.ended = true,
            _ => {}
        }

        match reader.points.last_mut() {
            Some(last) if at.saturating_sub(last.0) < grain => *last = (last.0, read, behind),
            _ => reader.points.push((at.max(from), read, behind)),
        }
    }

    reader
}
