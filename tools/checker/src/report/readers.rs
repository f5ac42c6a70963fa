//! How far each reader is behind: the acked records that lie beyond its place in their shard.
//!
//! Invariant: a reader that does not begin at the oldest record owes only what was acked after it
//! began. Must not judge: a reader may pass a record without getting it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tristream_client::recording::Note;

use super::window::Window;
use super::{Span, Timeline};
use crate::history::{Fact, Map, Name, Place, Position, SequenceNumber};

/// Readers that are shown: the last ones, which read back what the others may not have.
const LANES_MAX: usize = 12;
/// Steps of time in a reader's curve.
const POINTS_MAX: u64 = 5_000;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Reader {
    name: String,
    #[serde(flatten)]
    span: Span,
    /// Whether it said that it ends. If not, its span ends with its last line.
    ended: bool,
    /// Times, each with the records that it had read by then, and those that it had yet to read.
    points: Vec<(u64, u64, usize)>,
}

/// A reader, and the time in which it ran. All runs of an application's consumer are one reader.
#[derive(Clone, Copy)]
pub(super) struct Presence {
    pub(super) name: Name,
    pub(super) span: Span,
    from_oldest: bool,
}

/// If this is the event of a reader: its name, and the position that it got.
pub(super) fn arrival(run: &Timeline<'_>, fact: Fact) -> Option<(Name, Place)> {
    match fact {
        Fact::Read(reader, seen) | Fact::Passed(reader, seen) => {
            Some((reader, run.history[seen].place))
        }
        Fact::Processed(by, place) => Some((run.group_of(by), place)),
        _ => None,
    }
}

/// All readers, in the order in which they began.
pub(super) fn presences(run: &Timeline<'_>) -> Vec<Presence> {
    // Each after the number of events before it.
    let mut all: Map<Name, (usize, Presence)> = Map::default();
    for (name, beginning) in run.history.beginnings() {
        let span = Span { from: beginning.at_ms, to: run.end_of(name) };
        let presence = Presence { name, span, from_oldest: beginning.from_oldest };
        all.insert(name, (beginning.after, presence));
    }

    for (index, (at, fact)) in run.history.timed().enumerate() {
        let (Fact::Read(by, _) | Fact::Processed(by, _)) = fact else { continue };
        let Some((name, _)) = arrival(run, fact) else { continue };
        let new =
            || Presence { name, span: Span { from: at, to: run.end_of(by) }, from_oldest: true };
        let (_, presence) = all.entry(name).or_insert_with(|| (index, new()));
        presence.span.to = presence.span.to.max(at);
    }

    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|(after, presence)| (*after, presence.span.from, presence.name));
    all.into_iter().map(|(_, presence)| presence).collect()
}

/// The curves of the readers so far.
#[derive(Default)]
pub(super) struct Lanes(Vec<Lane>);

struct Lane {
    presence: Presence,
    ended: bool,
    points: Vec<(u64, u64, usize)>,
    shards: Map<Name, Progress>,
    read: u64,
    behind: usize,
}

/// A reader's place in a shard, and the acked records beyond it.
#[derive(Default)]
struct Progress {
    place: Option<SequenceNumber>,
    beyond: BTreeSet<SequenceNumber>,
}

impl Lanes {
    pub(super) fn add(&mut self, run: &Timeline<'_>, window: &Window) {
        let all = presences(run);
        for &presence in all.iter().skip(all.len().saturating_sub(LANES_MAX)) {
            match self.0.iter_mut().find(|lane| lane.presence.name == presence.name) {
                Some(lane) => lane.presence.span.to = presence.span.to,
                // The final readers of a run in rounds leave most of their records out.
                None if !window.is_first() => {}
                None => self.0.push(Lane::new(presence)),
            }
        }
        for lane in &mut self.0 {
            lane.follow(run, window);
        }
    }

    pub(super) fn finish(self) -> Vec<Reader> {
        let reader = |Lane { presence, ended, points, .. }| Reader {
            name: presence.name.to_string(),
            span: presence.span,
            ended,
            points,
        };
        self.0.into_iter().map(reader).collect()
    }
}

impl Lane {
    fn new(presence: Presence) -> Lane {
        let shards = Map::default();
        Lane { presence, ended: false, points: Vec::new(), shards, read: 0, behind: 0 }
    }

    fn follow(&mut self, run: &Timeline<'_>, window: &Window) {
        let Presence { name, span, from_oldest } = self.presence;
        // The run has grown, and with it the grain.
        for (at, read, behind) in std::mem::take(&mut self.points) {
            self.plot(at, read, behind);
        }

        let mut has_begun = !window.is_first();
        for (at, fact) in run.history.timed().filter(|(at, _)| window.has(*at) && *at <= span.to) {
            if !has_begun && at > span.from {
                has_begun = true;
                self.plot(span.from, self.read, self.behind);
            }
            match fact {
                Fact::Acked(_, place) if from_oldest || at >= span.from => {
                    self.owe(run.history[place]);
                }
                _ => match arrival(run, fact) {
                    Some((reader, place)) if reader == name => self.pass(run.history[place]),
                    _ => continue,
                },
            }
            self.plot(at, self.read, self.behind);
        }

        if window.is_last() {
            self.plot(span.to, self.read, self.behind);
            self.ended = run.notes().any(|(_, by, note)| *note == Note::End && by == &*name);
            self.shards = Map::default();
        }
    }

    fn owe(&mut self, Position { shard, number }: Position) {
        let Progress { place, beyond } = self.shards.entry(shard).or_default();
        if Some(number) > *place && beyond.insert(number) {
            self.behind += 1;
        }
    }

    fn pass(&mut self, Position { shard, number }: Position) {
        let Progress { place, beyond } = self.shards.entry(shard).or_default();
        *place = Some(number);
        while beyond.first().is_some_and(|first| *first <= number) {
            beyond.pop_first();
            self.behind -= 1;
        }
        self.read += 1;
    }

    fn plot(&mut self, at: u64, read: u64, behind: usize) {
        let span = self.presence.span;
        let grain = span.length() / POINTS_MAX + 1;
        match self.points.last_mut() {
            Some(last) if at.saturating_sub(last.0) < grain => *last = (last.0, read, behind),
            _ => self.points.push((at.max(span.from), read, behind)),
        }
    }
}
