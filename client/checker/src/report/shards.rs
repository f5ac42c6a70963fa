//! The shards of a run from birth to close, and who led each of them when.
//!
//! Invariants: a shard closes when its children are born; they are born when one of them is first
//! listed or acks a record, so a recording with a list at its end only still has a tree. Must not
//! know faults.

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;
use tristream_client::recording::{self, Event, Note};

use super::nodes::Nodes;
use super::{Span, Timeline, wording};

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
    let (listed, seen) = sightings(run);
    let mut closed: HashMap<&str, u64> = HashMap::new();
    // Children have higher ids than their parents.
    for (id, shard) in listed.iter().rev() {
        let born = closed.get(id).map_or(seen[id], |closed| seen[id].min(*closed));
        for parent in &shard.parents {
            let at = closed.entry(parent).or_insert(born);
            *at = born.min(*at);
        }
    }
    let mut reigns = reigns(run, nodes);
    let shard = |(id, shard): (&str, &recording::Shard)| {
        let from = shard.parents.iter().map(|parent| closed[parent.as_str()]).max().unwrap_or(0);
        let span = Span { from, to: closed.get(id).copied().unwrap_or(run.length) };
        let share = |key: &String| key.parse::<u128>().unwrap_or(0) as f64 / u128::MAX as f64;
        let reigns = reigns.remove(id).into_iter().flatten();
        let reigns =
            reigns.filter_map(|reign| Some(Reign { span: reign.span.within(span)?, ..reign }));
        Shard {
            name: wording::shard(id),
            range: shard.range.each_ref().map(share),
            parents: shard.parents.iter().map(|parent| wording::shard(parent)).collect(),
            span,
            reigns: reigns.collect(),
        }
    };
    listed.into_iter().map(shard).filter(|shard| shard.span.length() > 0).collect()
}

/// Every shard that a list has, and when each shard was first seen: 0 if that was before any put or
/// read.
fn sightings<'a>(
    run: &Timeline<'a>,
) -> (BTreeMap<&'a str, &'a recording::Shard>, HashMap<&'a str, u64>) {
    let mut listed = BTreeMap::new();
    let mut seen = HashMap::new();
    let mut has_begun = false;
    for (at, _, event) in run.events() {
        match event {
            Event::Shards { shards } | Event::Note(Note::Map { opened: shards }) => {
                for shard in shards {
                    listed.insert(shard.shard.as_str(), shard);
                    seen.entry(shard.shard.as_str()).or_insert(if has_begun { at } else { 0 });
                }
            }
            Event::Ok { shard, .. } => {
                seen.entry(shard.as_str()).or_insert(at);
            }
            Event::Invoke { .. } | Event::Reading { .. } => has_begun = true,
            _ => {}
        }
    }
    (listed, seen)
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
