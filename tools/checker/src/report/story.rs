//! Tells the first breach of a promise as few steps, each with its time and its lane.
//!
//! Invariant: every step is a recorded fact. Faults and leaders are told because they came at that
//! time, and no step says that they are the cause. Must not judge.

use std::collections::BTreeSet;

use serde::Serialize;
use tristream_client::recording::{Breach, Data, FaultKind, Finding, Note, RecordName};

use super::nodes::{Fault, Nodes};
use super::shards::{Reign, Shard};
use super::wording::{self, DURABLE, SURVIVE};
use super::{Span, Timeline};
use crate::history::{Fact, History, Name, Position, RecordId, SequenceNumber, Set};

/// Most steps about puts, and most about faults.
const PUT_STEPS_MAX: usize = 9;
const FAULTS_MAX: usize = 3;
/// Characters of a key or of data.
const SHOWN_MAX: usize = 18;

#[derive(Debug, Serialize)]
pub(super) struct Step {
    at: u64,
    lane: Lane,
    says: String,
    /// Here the promise breaks.
    wrong: bool,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
enum Lane {
    Node(String),
    Shard(String),
    Producer(String),
    Reader(String),
}

fn step(at: u64, lane: Lane, says: String) -> Step {
    Step { at, lane, says, wrong: false }
}

/// The steps in order; none if nothing is broken, or the breach names no record and no place.
/// `acker` is the leader that acked the record, if that is known.
pub(super) fn of(
    finding: &Finding,
    acker: Option<&str>,
    run: &Timeline<'_>,
    nodes: &Nodes,
    shards: &[Shard],
) -> Vec<Step> {
    let Some(breach) = &finding.breach else { return Vec::new() };
    let mut steps = puts(breach, run);
    let calls = steps.iter().filter(|step| matches!(step.lane, Lane::Producer(_)));
    let put = calls.clone().next().zip(calls.clone().next_back());
    let put = put.map(|(first, last)| Span { from: first.at, to: last.at });
    // An early ack is wrong whatever follows it.
    if finding.promise != DURABLE {
        steps.extend(reads(breach, run));
    }
    let of_clients = steps.iter().filter(|step| !matches!(step.lane, Lane::Node(_)));
    let Some(last) = of_clients.max_by_key(|step| step.at) else { return Vec::new() };
    let wrong =
        Step { wrong: true, ..step(last.at, last.lane.clone(), conclusion(finding, breach)) };
    if let Some(put) = put {
        let name = breach.places.first().map(|(shard, _)| wording::shard(shard));
        let shard = shards.iter().find(|shard| Some(&shard.name) == name.as_ref());
        let may_have_acked =
            |node: &str| finding.promise == SURVIVE && acker.is_none_or(|it| it == node);
        let successor = shard.and_then(|shard| successor(put, may_have_acked, shard, nodes));
        let elected = successor.as_ref().map(|step| step.at);
        let around = faults(put, elected, nodes).into_iter().chain(successor);
        steps.extend(around.filter(|step| step.at <= wrong.at));
    }
    steps.push(wrong);
    steps.sort_by_key(|step| step.at);
    steps
}

fn conclusion(finding: &Finding, breach: &Breach) -> String {
    if let (SURVIVE, Some(reader), [record]) =
        (finding.promise.as_str(), &breach.reader, &breach.records[..])
    {
        return format!("Record {} was acked, and {reader} did not get it.", record.record);
    }
    let short = |what: String, (shard, number): &(String, String)| {
        let place = wording::place(shard, number);
        what.replace(&format!("{shard}/{number}"), &place)
    };
    format!("So: {}.", wording::cut(&breach.places.iter().fold(breach.what.clone(), short), 300))
}

/// The places of a breach.
pub(super) fn positions(breach: &Breach) -> impl Iterator<Item = Position> {
    breach.places.iter().filter_map(|(shard, number)| {
        Some(Position { shard: Name::of(shard), number: SequenceNumber::parse(number)? })
    })
}

/// The records of a history that have one of these names.
pub(super) fn named(history: &History, names: &[RecordName]) -> BTreeSet<RecordId> {
    let names: Set<(Name, u64)> = names.iter().map(|it| (Name::of(&it.by), it.record)).collect();
    history.ids().filter(|id| names.contains(&(history[*id].sender, history[*id].number))).collect()
}

fn place(position: &Position) -> String {
    wording::place(&position.shard, &position.number.to_string())
}

/// In quotes, and isolated, so that right-to-left text does not turn the sentence around it.
fn quoted(data: &[u8]) -> String {
    let (Data::Text(text) | Data::Base64(text)) = Data::from(data);
    format!("\u{2068}{:?}\u{2069}", wording::cut(&text, SHOWN_MAX))
}

/// What became of the breach's records, and of others that were acked at its places.
fn puts(breach: &Breach, run: &Timeline<'_>) -> Vec<Step> {
    let history = run.history;
    let mut records = named(history, &breach.records);
    // With one place the breach is about its own record: the reader shows what else is there.
    if breach.places.len() != 1 || breach.records.is_empty() {
        let places = Vec::from_iter(positions(breach));
        records.extend(history.acks().filter(|(_, at)| places.contains(at)).map(|(id, _)| id));
    }

    // Each after the number of events before it, and whether it is one.
    let mut steps = Vec::new();
    for (index, (at, fact)) in history.timed().enumerate() {
        let Some(id) = fact.put().filter(|id| records.contains(id)) else { continue };
        let by = history[id].sender;
        let record = history[id].number;
        let says = match fact {
            Fact::Sent(_) => {
                format!("{by} sends record {record}, {}.", quoted(history.intent(id).data))
            }
            Fact::SentAgain(_) => format!("{by} repeats the call of record {record}."),
            Fact::Acked(_, at) => format!("Record {record} is acked at {}.", place(&history[at])),
            Fact::Refused(..) => format!("Record {record} is refused."),
            _ => format!("{by} does not learn what became of record {record}."),
        };
        steps.push(((index, true), step(at, Lane::Producer(by.to_string()), says)));
    }

    for aside in history.asides() {
        let Note::Synced { zone, record } = &aside.note else { continue };
        if breach.records.contains(record) {
            let says = format!("The disk of {zone} syncs record {}.", record.record);
            let at = aside.at.as_millis() as u64;
            steps.push(((aside.after, false), step(at, Lane::Node(zone.clone()), says)));
        }
    }

    steps.sort_by_key(|(order, _)| *order);
    steps.into_iter().map(|(_, step)| step).take(PUT_STEPS_MAX).collect()
}

/// For each place: what the reader got there, or when it passed the place without a record.
fn reads(breach: &Breach, run: &Timeline<'_>) -> Vec<Step> {
    let reader = breach.reader.as_deref().map(Name::of);
    let places = positions(breach).take(PUT_STEPS_MAX);
    places.filter_map(|position| read(run.history, reader, &position)).collect()
}

fn read(history: &History, reader: Option<Name>, wanted: &Position) -> Option<Step> {
    let is_meant = |by: Name| reader.is_none_or(|reader| reader == by);
    let told = |at: u64, by: Name, says: &str| {
        step(at, Lane::Reader(by.to_string()), format!("Reader {by} {says} at {}.", place(wanted)))
    };

    let mut passed = None;
    for (at, fact) in history.timed() {
        let by = match fact {
            Fact::Read(by, seen) | Fact::Passed(by, seen) if is_meant(by) => {
                let got = history.position(seen);
                if got == wanted {
                    let data = quoted(&history[history[seen].data]);
                    return Some(told(at, by, &format!("gets {data}")));
                }
                if got.shard != wanted.shard || got.number < wanted.number {
                    continue;
                }
                by
            }
            Fact::ReadAll(by, shard) if is_meant(by) && shard == wanted.shard => by,
            _ => continue,
        };
        passed.get_or_insert_with(|| told(at, by, "finds nothing"));
    }
    passed
}

/// The last faults that were on during the put, and the next that took a node away before a new
/// leader was `elected`: that election decides the fate of the record. Those of one moment are one
/// step.
fn faults(put: Span, elected: Option<u64>, nodes: &Nodes) -> Vec<Step> {
    let takes_a_node = |fault: &Fault| {
        matches!(
            fault.kind,
            FaultKind::Down | FaultKind::Silent | FaultKind::Paused | FaultKind::Cut
        )
    };
    let next = nodes.faults.iter().find(|fault| fault.span.from > put.to && takes_a_node(fault));
    let is_explained = nodes.faults.iter().any(|it| it.span.touches(put) && takes_a_node(it));
    let next = next.filter(|next| elected.map_or(!is_explained, |at| next.span.from <= at));
    let is_near = |fault: &&Fault| {
        fault.span.touches(put) || next.is_some_and(|next| next.span.from == fault.span.from)
    };
    let near: Vec<&Fault> = nodes.faults.iter().filter(is_near).collect();
    let moments = near.chunk_by(|one, other| one.span.from == other.span.from);
    let told = moments.rev().take(FAULTS_MAX).filter_map(|faults| {
        let at = faults[0].span.from;
        let zone = faults[0].zones.first()?;
        Some(step(at, Lane::Node(zone.clone()), together(faults)))
    });
    told.collect()
}

/// Faults of one moment in a sentence, which says once what happens to several nodes.
fn together(faults: &[&Fault]) -> String {
    let deed = |fault: &Fault| fault.what.replacen(&fault.zones.concat(), "", 1);
    let alike = faults.chunk_by(|one, other| deed(one) == deed(other)).map(|alike| {
        let others: Vec<String> = alike[1..].iter().flat_map(|fault| fault.zones.clone()).collect();
        match others[..] {
            [] => alike[0].what.clone(),
            _ => format!("{}, like {}", alike[0].what, wording::listed(&others)),
        }
    });
    format!("{}.", alike.collect::<Vec<_>>().join("; "))
}

/// The first leader that the shard gets after the put began, apart from one that a lost put waited
/// for.
fn successor(
    put: Span,
    may_have_acked: impl Fn(&str) -> bool,
    shard: &Shard,
    nodes: &Nodes,
) -> Option<Step> {
    // A reign that follows a time in which nobody watched may be the old one.
    let mut pairs = shard.reigns.windows(2).filter(|pair| pair[0].node != pair[1].node);
    let follows = |reign: &Reign| {
        let Some(node) = reign.node else { return false };
        reign.span.from > if may_have_acked(&nodes.zones[node]) { put.to } else { put.from }
    };
    let next = &pairs.find(|pair| follows(&pair[1]))?[1];
    let mut before = shard.reigns.iter().rev().filter(|reign| reign.span.from < next.span.from);
    let how = match before.find_map(|reign| reign.node)? {
        before if Some(before) == next.node => "again".to_owned(),
        before => format!("in the place of {}", nodes.zones[before]),
    };
    let says = format!("{} leads {} {how}.", nodes.zones[next.node?], shard.name);
    Some(step(next.span.from, Lane::Shard(shard.name.clone()), says))
}
