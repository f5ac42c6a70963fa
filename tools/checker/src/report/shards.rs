//! The shards of a run from birth to close, and who led each of them when.
//!
//! Invariants: a shard closes when its children are born; they are born when one of them is first
//! listed or acks a record, so a recording with a list at its end only still has a tree. Must not
//! know faults.

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;
use tristream_client::recording::Note;

use super::nodes::Nodes;
use super::{Span, Timeline, wording};
use crate::history::{Fact, Map, Name};

#[derive(Debug, Serialize)]
pub(super) struct Shard {
    /// `shard 3`.
    pub(super) name: String,
    /// Its hash keys, as shares of all.
    pub(super) range: [f64; 2],
    parents: Vec<String>,
    #[serde(flatten)]
    pub(super) span: Span,
    /// In order. Between two of them nobody watched.
    pub(super) reigns: Vec<Reign>,
}

/// A time with one leader.
#[derive(Debug, Serialize)]
pub(super) struct Reign {
    #[serde(flatten)]
    pub(super) span: Span,
    /// Its place among the zones; none while nobody leads.
    pub(super) node: Option<usize>,
}

/// The shards that were open at some time of the run, oldest first.
pub(super) fn of(run: &Timeline<'_>, nodes: &Nodes) -> Vec<Shard> {
    let Sightings { listed, seen } = Sightings::of(run);
    let mut closed: HashMap<&str, u64> = HashMap::new();
    // Children have higher ids than their parents.
    for (id, shard) in listed.iter().rev() {
        let seen = seen[&Name::of(id)];
        let born = closed.get(id).map_or(seen, |closed| seen.min(*closed));
        for parent in shard.parents {
            let at = closed.entry(parent).or_insert(born);
            *at = born.min(*at);
        }
    }
    let mut reigns = reigns(run, nodes);
    let shard = |(id, shard): (&str, Listed<'_>)| {
        let from = shard.parents.iter().map(|parent| closed[parent.as_str()]).max().unwrap_or(0);
        let span = Span { from, to: closed.get(id).copied().unwrap_or(run.length) };
        let reigns = reigns.remove(id).into_iter().flatten();
        let reigns =
            reigns.filter_map(|reign| Some(Reign { span: reign.span.within(span)?, ..reign }));
        Shard {
            name: wording::shard(id),
            range: shard.range.map(|key| key as f64 / u128::MAX as f64),
            parents: shard.parents.iter().map(|parent| wording::shard(parent)).collect(),
            span,
            reigns: reigns.collect(),
        }
    };
    listed.into_iter().map(shard).filter(|shard| shard.span.length() > 0).collect()
}

struct Listed<'a> {
    range: [u128; 2],
    parents: &'a [String],
}

struct Sightings<'a> {
    /// Every shard that a list or a note has.
    listed: BTreeMap<&'a str, Listed<'a>>,
    /// When each shard was first seen: 0 if that was before any put or read.
    seen: Map<Name, u64>,
}

impl<'a> Sightings<'a> {
    fn of(run: &Timeline<'a>) -> Sightings<'a> {
        let history = run.history;
        let first_put = history.facts().position(|fact| matches!(fact, Fact::Sent(_)));
        let readers = history.beginnings().map(|(_, beginning)| beginning.after);
        let first_use = readers.chain(first_put).min().unwrap_or(usize::MAX);
        // The records of an excerpt begin long after the run has.
        let is_excerpt = run.rounds().is_some();

        let mut all = Sightings { listed: BTreeMap::new(), seen: Map::default() };
        for aside in history.asides() {
            let Note::Map { opened } = &aside.note else { continue };
            let is_early = aside.after <= first_use && !is_excerpt;
            let at = if is_early { 0 } else { aside.at.as_millis() as u64 };
            for shard in opened {
                let range = shard.range.each_ref().map(|key| key.parse().unwrap_or(0));
                all.list(&shard.shard, Listed { range, parents: &shard.parents }, at);
            }
        }

        for (index, (at, fact)) in history.timed().enumerate() {
            match fact {
                Fact::Map(listing) => {
                    let at = if index <= first_use && !is_excerpt { 0 } else { at };
                    for shard in &history[listing] {
                        let range = [shard.range.first.0, shard.range.last.0];
                        all.list(&shard.shard, Listed { range, parents: &shard.parents }, at);
                    }
                }
                Fact::Acked(_, place) => all.see(history[place].shard, at),
                _ => {}
            }
        }
        all
    }

    fn list(&mut self, id: &'a str, shard: Listed<'a>, at: u64) {
        self.listed.insert(id, shard);
        self.see(Name::of(id), at);
    }

    fn see(&mut self, shard: Name, at: u64) {
        let first = self.seen.entry(shard).or_insert(at);
        *first = at.min(*first);
    }
}

/// By shard, whether it was open or not.
fn reigns<'a>(run: &Timeline<'a>, nodes: &Nodes) -> HashMap<&'a str, Vec<Reign>> {
    let watches: HashMap<&str, Span> =
        nodes.watches.iter().map(|watch| (watch.by.as_str(), watch.span)).collect();
    let mut changes: BTreeMap<_, Vec<(u64, Option<usize>)>> = BTreeMap::new();
    for (at, by, note) in run.notes() {
        let Some(watch) = watches.get(by) else { continue };
        let mut change = |shard: &'a str, zone: Option<&String>| {
            let node = nodes.zones.iter().position(|known| Some(known) == zone);
            changes.entry((*watch, shard)).or_default().push((at, node));
        };

        match note {
            Note::Map { opened } => opened.iter().for_each(|shard| change(&shard.shard, None)),
            Note::Leaders { leaders } => {
                leaders.iter().for_each(|(shard, zone)| change(shard, zone.as_ref()))
            }
            _ => {}
        }
    }

    let mut all: HashMap<&str, Vec<Reign>> = HashMap::new();
    for ((watch, shard), changes) in changes {
        let reigns = all.entry(shard).or_default();
        let ends = changes.iter().skip(1).map(|(at, _)| *at).chain([watch.to]);
        for (&(from, node), to) in changes.iter().zip(ends) {
            let Some(span) = (Span { from, to }).within(watch) else { continue };
            match reigns.last_mut() {
                Some(last) if last.node == node && last.span.touches(span) => {
                    last.span.to = span.to
                }
                _ => reigns.push(Reign { span, node }),
            }
        }
    }
    all
}
