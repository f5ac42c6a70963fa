//! How far each reader is behind: the acked records that lie beyond its place in their shard.
//!
//! Invariant: a reader that does not begin at the oldest record owes only what was acked after it began. Must not
//! judge: a reader may pass a record without getting it.

use std::collections::{BTreeSet, HashMap};

use serde::Serialize;
use tristream_client::recording::{Event, Note};

use super::{Span, Timeline};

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
    let all = run.events().filter_map(|(at, by, event)| match event {
        Event::Reading { from_oldest } => Some((at, by, *from_oldest)),
        _ => None,
    });
    let all: Vec<_> = all.collect();
    let shown = all.iter().skip(all.len().saturating_sub(LANES_MAX));
    shown.map(|&(from, name, from_oldest)| follow(run, name, from, from_oldest)).collect()
}

fn follow(run: &Timeline<'_>, name: &str, from: u64, from_oldest: bool) -> Reader {
    let span = Span { from, to: run.ends[name] };
    let grain = span.length() / POINTS_MAX + 1;
    let mut reader = Reader { name: name.to_owned(), span, ended: false, points: Vec::new() };
    let mut shards: HashMap<&str, Progress<'_>> = HashMap::new();
    let (mut read, mut behind) = (0, 0);
    for (at, by, event) in run.events().filter(|(at, ..)| *at <= span.to) {
        match event {
            Event::Ok { shard, sequence_number, .. } if from_oldest || at >= from => {
                let Progress { place, beyond } = shards.entry(shard).or_default();
                let number = (sequence_number.len(), sequence_number.as_str());
                behind += usize::from(number > *place && beyond.insert(number));
            }
            _ if by != name => continue,
            Event::Observed { shard, sequence_number, .. } => {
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
