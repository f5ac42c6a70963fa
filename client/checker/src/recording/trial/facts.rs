//! Collects what an application sent, what the stream holds, and what each consumer did. Must not
//! judge.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;

use tristream_client::recording::{Event as Line, RecordName};

use crate::history::{Event, Position, RecordId};
use crate::promises::lineage::Lineage;
use crate::recording::assembly::{Assembly, position};
use crate::recording::{Act, Judgement, Recording};

#[derive(Default)]
pub(super) struct Record<'a> {
    /// Empty if no recording has its put. Such records are numbered in the order of their key.
    pub(super) by: String,
    pub(super) number: u64,
    pub(super) key: &'a str,
    pub(super) has_intended_order: bool,
    /// The places of its calls, and of its first acknowledgment, among the history's events.
    pub(super) sent: Vec<usize>,
    pub(super) acked: Option<usize>,
    /// How its last call failed, if it did.
    pub(super) failure: Option<&'a Event>,
    pub(super) is_lost: bool,
    /// No recorded call explains it, but a recorded record has the same data.
    pub(super) may_be_copy: bool,
}

impl fmt::Display for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of key {:?}", self.number, self.key)
    }
}

/// A line of a consumer.
pub(super) struct Step<'a> {
    line: usize,
    pub(super) by: &'a str,
    pub(super) at: &'a Position,
}

/// All runs of the programs of one group.
#[derive(Default)]
pub(super) struct Consumer<'a> {
    pub(super) group: &'a str,
    pub(super) processed: Vec<Step<'a>>,
    pub(super) checkpoints: Vec<Step<'a>>,
}

pub(super) struct Facts<'a> {
    recording: &'a Recording,
    lineage: Lineage<'a>,
    pub(super) records: Vec<Record<'a>>,
    /// The record at each position, according to a reader or else to an acknowledgment that no
    /// reader contradicts.
    pub(super) stored: BTreeMap<Position, usize>,
    pub(super) read_back: BTreeSet<Position>,
    /// For each shard that was read to its end, the line at which its last such reader began.
    whole: HashMap<&'a str, usize>,
    pub(super) consumers: Vec<Consumer<'a>>,
}

impl<'a> Facts<'a> {
    pub(super) fn of(recording: &'a Recording, assembly: &'a Assembly, judged: &Judgement) -> Self {
        let lineage = Lineage::of(&assembly.history);
        let mut facts = Facts {
            recording,
            lineage,
            records: Default::default(),
            stored: Default::default(),
            read_back: Default::default(),
            whole: Default::default(),
            consumers: Default::default(),
        };
        facts.add_puts(assembly, judged);
        facts.add_reads(assembly);
        facts
    }

    fn add_puts(&mut self, assembly: &'a Assembly, judged: &Judgement) {
        let survival = judged.findings.iter().filter(|it| it.promise == "acked_records_survive");
        let lost: BTreeSet<&RecordName> = survival.flat_map(|it| &it.records).collect();
        let own = self.recording.lines.iter().filter(|place| place.act.is_some());
        let applications: HashSet<&String> = own.map(|place| &place.line.by).collect();

        for (id, intent) in assembly.history.intents().iter().enumerate() {
            let name = assembly.name(self.recording, RecordId(id));
            self.records.push(Record {
                is_lost: lost.contains(&name),
                has_intended_order: applications.contains(&name.by) && intent.key.is_some(),
                key: intent.key.as_deref().unwrap_or_default(),
                by: name.by,
                number: name.record,
                ..Record::default()
            });
        }

        for (place, event) in assembly.history.events().enumerate() {
            match event {
                Event::Sent(id) => {
                    self.records[id.0].sent.push(place);
                    self.records[id.0].failure = None;
                }
                Event::Refused(id) | Event::Unknown(id) => self.records[id.0].failure = Some(event),
                Event::Acked(id, at) => {
                    self.records[id.0].acked.get_or_insert(place);
                    self.stored.extend((!self.records[id.0].is_lost).then(|| (at.clone(), id.0)));
                }
                Event::Read(_, read) if let Some(id) = assembly.history.find(&read.data) => {
                    self.records[id.0].key = &read.key;
                    self.stored.insert(read.position.clone(), id.0);
                }
                _ => {}
            }
        }
    }

    fn add_reads(&mut self, assembly: &Assembly) {
        let mut begun = HashMap::new();
        let mut counts = HashMap::new();

        for (line, place) in self.recording.lines.iter().enumerate() {
            let by = place.line.by.as_str();
            match (&place.act, &place.line.event) {
                (Some(Act::Start { group: Some(group) }), _) => {
                    self.consumer(group);
                }
                (Some(Act::Processed { group, at }), _) => {
                    self.consumer(group).processed.push(Step { line, by, at });
                }
                (Some(Act::Checkpoint { group, at }), _) => {
                    self.consumer(group).checkpoints.push(Step { line, by, at });
                }
                (_, Line::Reading { .. }) => begun.extend([(by, line)]),
                (_, Line::ObservedAll { shard }) => {
                    self.whole.extend(begun.get(by).map(|line| (shard.as_str(), *line)));
                }
                (_, Line::Observed { shard, sequence_number, key, data }) => {
                    let Ok(at) = position(shard, sequence_number) else { continue };
                    self.read_back.insert(at.clone());
                    self.stored.entry(at).or_insert_with(|| {
                        let number = *counts.entry(key).and_modify(|it| *it += 1).or_insert(1);
                        let data = data.bytes().unwrap_or_default().into();
                        let may_be_copy = assembly.history.find(&data).is_some();
                        self.records.push(Record { number, key, may_be_copy, ..Record::default() });
                        self.records.len() - 1
                    });
                }
                _ => {}
            }
        }
    }

    fn consumer(&mut self, group: &'a str) -> &mut Consumer<'a> {
        let place = self.consumers.iter().position(|it| it.group == group).unwrap_or_else(|| {
            self.consumers.push(Consumer { group, ..Consumer::default() });
            self.consumers.len() - 1
        });
        &mut self.consumers[place]
    }

    /// The stored records, parents before children.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (&Position, usize)> {
        self.stored.iter().map(|(at, id)| (at, *id))
    }

    /// Whether two positions of one key are in this order. Unrelated shards have no order.
    pub(super) fn precedes(&self, one: &Position, other: &Position) -> bool {
        let is_unlisted = self.lineage.get(&other.shard).is_none();
        one < other && (is_unlisted || self.lineage.descends(&other.shard, &one.shard))
    }

    /// Whether a later reader must have found this position. One before the shard's oldest record
    /// may have expired.
    pub(super) fn should_be_read_back(&self, Step { line, at, .. }: &Step<'_>) -> bool {
        if self.lineage.get(&at.shard).is_none() {
            return self.whole.values().any(|begun| begun > line);
        }
        let before = self.read_back.range::<Position, _>(..*at).next_back();
        self.whole.get(at.shard.as_str()) > Some(line)
            && before.is_some_and(|it| it.shard == at.shard)
    }

    /// `file:line`.
    pub(super) fn line(&self, step: &Step<'_>) -> String {
        self.recording.at(&self.recording.lines[step.line])
    }
}
