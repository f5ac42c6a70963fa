//! The nodes of a run: who watched them when, the faults that were on them, their replacements, and
//! the moves between them.
//!
//! Invariants: at any time the word of one watcher counts, or of none; a fault that several saw is
//! one fault, and so are a halt and the silence that it causes. Must not know shards.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Serialize;
use tristream_client::recording::{FaultKind, Note, Route};

use super::{Span, Timeline};
use crate::recording::Recording;

/// How the id of a fault begins that the run saw but did not inject.
const FOREIGN: &str = "foreign-";
/// A node's faults and its silence are polled separately, and may be noted so many milliseconds
/// apart.
pub(super) const NOTED_WITHIN: u64 = 1_500;

#[derive(Debug, Serialize)]
pub(super) struct Nodes {
    /// The names of the nodes, zone by zone. The first node of a zone is named after it, and others
    /// like `az-a-2`.
    pub(super) zones: Vec<String>,
    /// For each of them: the number of its zone, and the zone's name.
    pub(super) homes: Vec<(usize, String)>,
    pub(super) watches: Vec<Watch>,
    /// By their beginnings.
    pub(super) faults: Vec<Fault>,
    pub(super) replacements: Vec<Replacement>,
    moves: Vec<Move>,
    /// What an older recording says of faults: times and words only.
    pub(super) remarks: Vec<(u64, String)>,
}

/// A time in which a recorder watched.
#[derive(Debug, Serialize)]
pub(super) struct Watch {
    #[serde(skip)]
    pub(super) by: String,
    #[serde(flatten)]
    pub(super) span: Span,
}

#[derive(Debug, Serialize)]
pub(super) struct Fault {
    #[serde(flatten)]
    pub(super) span: Span,
    pub(super) kind: FaultKind,
    /// Its kind in a word or two.
    pub(super) label: String,
    pub(super) foreign: bool,
    pub(super) zones: Vec<String>,
    pub(super) what: String,
    /// Whether its end was seen. If not, it is shown for as long as somebody watched.
    pub(super) ended: bool,
    #[serde(skip)]
    pub(super) id: String,
    /// How long before it was noticed it may have begun.
    #[serde(skip)]
    pub(super) earlier_ms: u64,
}

/// The time in which a new node received the stream's shards.
#[derive(Debug, Serialize)]
pub(super) struct Replacement {
    #[serde(flatten)]
    pub(super) span: Span,
    pub(super) zone: String,
    node: u64,
    /// A time, how many shards it had then, and how many there were.
    steps: Vec<(u64, u64, u64)>,
}

/// A time in which the same number of replicas had yet to move along a route.
#[derive(Debug, Serialize)]
struct Move {
    #[serde(flatten)]
    span: Span,
    route: Route,
}

impl Nodes {
    pub(super) fn of(run: &Timeline<'_>) -> Nodes {
        let mut zones = BTreeSet::new();
        let mut watches = Vec::<Watch>::new();
        for (at, by, note) in run.notes() {
            let Note::Watching { zones: watched } = note else { continue };
            zones.extend(watched.iter().cloned());
            let from = watches.last().map_or(at, |before| before.span.to.max(at));
            let span = Span { from, to: run.end_of(by) };
            watches.extend((span.length() > 0).then(|| Watch { by: by.to_owned(), span }));
        }
        let faults = faults(run);
        zones.extend(faults.iter().flat_map(|fault| fault.zones.iter().cloned()));
        let older = run.recording.filter(|_| zones.is_empty());
        let remarks = older.into_iter().flat_map(Recording::faults);
        let remarks = remarks.map(|(at, what)| (at, what.to_owned())).collect();
        let (zones, homes) = by_zone(&zones);
        let replacements = replacements(run);
        let moves = moves(run, &watches);
        Nodes { zones, homes, watches, faults, replacements, moves, remarks }
    }
}

/// [`Nodes::zones`] and [`Nodes::homes`].
fn by_zone(names: &BTreeSet<String>) -> (Vec<String>, Vec<(usize, String)>) {
    let mut zones = BTreeMap::<&str, BTreeSet<(u32, &String)>>::new();
    for name in names {
        let split = name.rsplit_once('-').filter(|(zone, _)| names.contains(*zone));
        let numbered = split.and_then(|(zone, number)| Some((zone, number.parse().ok()?)));
        let (zone, number) = numbered.unwrap_or((name.as_str(), 0));
        zones.entry(zone).or_default().insert((number, name));
    }
    let rows = zones.into_iter().enumerate().flat_map(|(at, (zone, nodes))| {
        nodes.into_iter().map(move |(_, name)| (name.clone(), (at, zone.to_owned())))
    });
    rows.unzip()
}

/// One that was not seen to end lasts for as long as somebody watched.
fn replacements(run: &Timeline<'_>) -> Vec<Replacement> {
    let mut by_node = BTreeMap::new();
    for (at, by, note) in run.notes() {
        let &Note::Replicas { ref zone, node, has, of } = note else { continue };
        let span = Span { from: at, to: at };
        let new = || Replacement { span, zone: zone.clone(), node, steps: Vec::new() };
        let replacement = by_node.entry(node).or_insert_with(new);
        // Several recorders note the same steps.
        if replacement.steps.last().is_none_or(|&(_, had, all)| had <= has && had < all) {
            replacement.steps.push((at, has, of));
            replacement.span.to = if has < of { run.end_of(by) } else { at };
        }
    }
    by_node.into_values().collect()
}

fn moves(run: &Timeline<'_>, watches: &[Watch]) -> Vec<Move> {
    let mut moves = Vec::new();
    for watch in watches {
        let mut open: Vec<Move> = Vec::new();
        for (at, _, note) in run.notes().filter(|(_, by, _)| *by == watch.by) {
            let Note::Moves { routes } = note else { continue };
            let from = at.max(watch.span.from);
            let to = watch.span.to;
            let ended = open.extract_if(.., |it| !routes.contains(&it.route));
            moves.extend(ended.map(|it| Move { span: Span { to: from, ..it.span }, ..it }));
            for route in routes {
                if open.iter().all(|it| it.route != *route) {
                    open.push(Move { span: Span { from, to }, route: route.clone() });
                }
            }
        }
        moves.append(&mut open);
    }
    moves.retain(|it| it.span.from < it.span.to);
    moves
}

fn faults(run: &Timeline<'_>) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    // By id: its newest fault.
    let mut newest: HashMap<&str, usize> = HashMap::new();

    for (at, by, note) in run.notes() {
        match note {
            Note::FaultBegins { id, kind, zones, what } => {
                let span = Span { from: at, to: run.end_of(by) };
                if let Some(known) = newest.get(id.as_str()).map(|place| &mut faults[*place])
                    && !known.ended
                    && known.span.touches(span)
                {
                    known.span.to = known.span.to.max(span.to);
                    continue;
                }

                newest.insert(id, faults.len());
                let kind = *kind;
                let zones = zones.clone();
                let what = what.clone();
                let foreign = id.starts_with(FOREIGN);
                let label =
                    format!("{}{}", label(kind, id), if foreign { " (foreign)" } else { "" });
                let id = id.clone();
                let ended = false;
                let earlier_ms = 0;
                faults.push(Fault {
                    span,
                    kind,
                    label,
                    foreign,
                    zones,
                    what,
                    ended,
                    id,
                    earlier_ms,
                });
            }
            Note::FaultOnset { id, earlier_ms } => {
                if let Some(place) = newest.get(id.as_str()) {
                    faults[*place].earlier_ms = *earlier_ms;
                }
            }
            Note::FaultEnds { id } => {
                if let Some(fault) = newest.remove(id.as_str()).map(|place| &mut faults[place]) {
                    fault.span.to = at.max(fault.span.from);
                    fault.ended = true;
                }
            }
            _ => {}
        }
    }

    faults.retain(|fault| fault.stream().is_none_or(|it| it == run.stream));
    join_silences(&mut faults);
    faults.sort_by_key(|fault| fault.span.from);
    faults
}

/// A node lists its own kill or pause only until it takes effect. The silence that follows is the
/// rest of that fault.
fn join_silences(faults: &mut Vec<Fault>) {
    let silences = Vec::from_iter(faults.extract_if(.., |it| it.kind == FaultKind::Silent));
    let listed = Vec::from_iter(faults.iter().map(|it| it.span));
    for silence in silences {
        let Span { from, to } = silence.span;
        let onset = Span {
            from: from.saturating_sub(NOTED_WITHIN),
            to: to.min(from.saturating_add(NOTED_WITHIN)),
        };
        let cause = faults.iter_mut().zip(&listed).rfind(|(fault, listed)| {
            let halts = matches!(fault.kind, FaultKind::Down | FaultKind::Paused);
            halts && fault.zones == silence.zones && listed.touches(onset)
        });
        match cause {
            Some((halt, _)) => (halt.span.to, halt.ended) = (halt.span.to.max(to), silence.ended),
            None => faults.push(silence),
        }
    }
}

/// A provocation of a trial has its name in its ID, before a `#`.
fn label(kind: FaultKind, id: &str) -> &str {
    match kind {
        FaultKind::Down => "down",
        FaultKind::Paused => "paused",
        FaultKind::Silent => "no answer",
        FaultKind::Cut => "cut off",
        FaultKind::Slow => "slow",
        FaultKind::Lossy => "lossy",
        FaultKind::SlowDisk => "slow disk",
        FaultKind::BadDisk => "bad disk",
        FaultKind::Clock => "clock",
        _ => id.split_once('#').map_or("fault", |(name, _)| name),
    }
}
