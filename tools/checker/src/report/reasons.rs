//! Why the cluster changed: the nodes' changes of health, and the elections that followed them.
//!
//! Invariant: nodes do not report why they elected, so the reason of an election is what was
//! recorded about the old leader at that time, and never a guess.

use serde::Serialize;
use tristream_client::recording::Note;

use super::nodes::Nodes;
use super::shards::Shard;
use super::{Span, Timeline};

/// A leader is replaced within this time after its trouble is noticed.
const REPLACED_WITHIN_MS: u64 = 3_000;
/// The times of two observers may differ by this much.
const SKEW_MS: u64 = 500;

#[derive(Debug, Serialize)]
pub(super) struct Reasons {
    health: Vec<Change>,
    elections: Vec<Election>,
}

#[derive(Debug, Serialize)]
struct Change {
    at: u64,
    node: String,
    what: String,
    suspect: Option<String>,
}

#[derive(Debug, Serialize)]
struct Election {
    at: u64,
    shard: String,
    old: String,
    new: String,
    why: String,
    /// Whether the old leader was in trouble.
    is_forced: bool,
}

impl Reasons {
    pub(super) fn of(run: &Timeline<'_>, nodes: &Nodes, shards: &[Shard]) -> Reasons {
        let mut health = Vec::new();
        for (at, _, note) in run.notes() {
            let Note::Health { node, what, suspect } = note.clone() else { continue };
            health.push(Change { at, node, what, suspect });
        }
        health.sort_by_key(|change| change.at);

        let of_shards = shards.iter().flat_map(|shard| elections(shard, &health, nodes));
        let mut elections = Vec::from_iter(of_shards);
        elections.sort_by_key(|election| election.at);
        Reasons { health, elections }
    }
}

fn elections(shard: &Shard, health: &[Change], nodes: &Nodes) -> Vec<Election> {
    let led = shard.reigns.iter().filter_map(|it| Some((&nodes.zones[it.node?], it.span)));
    let mut elections = Vec::new();

    for ((old, before), (new, after)) in led.clone().zip(led.skip(1)) {
        let gap = Span { from: before.to, to: after.from };
        let from = gap.from.saturating_sub(REPLACED_WITHIN_MS).max(before.from);
        let around = Span { from, to: gap.to.saturating_add(SKEW_MS) };
        let trouble = complaint(old, new, around, health).or_else(|| fault(old, gap, nodes));

        // A leader that was merely out of sight for a while was not elected again.
        let was_watched = nodes.watches.iter().any(|watch| watch.span.covers(gap));
        if !was_watched || (old == new && trouble.is_none()) {
            continue;
        }

        let calm =
            || format!("no trouble of {old} was recorded, as when leaders are balanced or drained");
        elections.push(Election {
            at: after.from,
            shard: shard.name.clone(),
            old: old.clone(),
            new: new.clone(),
            is_forced: trouble.is_some(),
            why: trouble.unwrap_or_else(calm),
        });
    }
    elections
}

/// The first complaint about the old leader: by its successor, or else by itself. A third node
/// that is cut off loses both of them, which explains nothing.
fn complaint(old: &str, new: &str, around: Span, health: &[Change]) -> Option<String> {
    let recent = health.iter().filter(|change| (around.from..=around.to).contains(&change.at));
    let about_old = recent.filter(|change| change.suspect.as_deref() == Some(old));
    let by = |node: &str| about_old.clone().find(|change| change.node == node);
    by(new).or_else(|| by(old)).map(|change| format!("{} {}", change.node, change.what))
}

fn fault(old: &String, gap: Span, nodes: &Nodes) -> Option<String> {
    let fault = nodes.faults.iter().rfind(|it| it.zones.contains(old) && it.span.touches(gap))?;
    Some(format!("it happened during the fault “{}”", fault.what))
}
