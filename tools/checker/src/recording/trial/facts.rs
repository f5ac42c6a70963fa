//! Collects what an application sent, what the stream holds, and what each consumer did. Must not
//! judge.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::testimony::{Content, Copy};
use crate::history::{Fact, Map, Name, Position, Seen, Set, Sighting};
use crate::promises::lineage::Lineage;
use crate::recording::{Judgement, Recording};

#[derive(Default)]
pub(super) struct Record<'a> {
    /// Empty if no recording has its put. Such records are numbered in the order of their key.
    pub(super) by: &'a str,
    pub(super) number: u64,
    pub(super) key: &'a str,
    pub(super) has_intended_order: bool,
    /// The places of its calls, and of its first acknowledgment, among the history's events.
    pub(super) sent: Vec<usize>,
    pub(super) acked: Option<usize>,
    /// How its last call failed, if it did.
    pub(super) failure: Option<Fact>,
    /// Whether any of its calls has failed.
    pub(super) has_failed: bool,
    pub(super) is_lost: bool,
    /// No recorded call explains it, but a recorded or an earlier record has the same data.
    pub(super) may_be_copy: bool,
}

impl fmt::Display for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of key {:?}", self.number, self.key)
    }
}

/// A line of a consumer.
pub(super) struct Step<'a> {
    /// Its index among the events.
    pub(super) event: usize,
    pub(super) by: &'a str,
    pub(super) at: &'a Position,
}

/// All runs of the programs of one group.
#[derive(Default)]
pub(super) struct Consumer<'a> {
    pub(super) group: &'a str,
    pub(super) processed: Vec<Step<'a>>,
    pub(super) checkpoints: Vec<Step<'a>>,
    /// How many events had happened when the last of its runs started.
    pub(super) last_start: usize,
}

impl<'a> Consumer<'a> {
    /// The last line of each run after which another run started.
    pub(super) fn ended_runs(&self) -> Vec<&Step<'a>> {
        let mut last = BTreeMap::<&str, &Step<'a>>::new();
        for step in self.processed.iter().chain(&self.checkpoints) {
            let latest = last.entry(step.by).or_insert(step);
            if latest.event < step.event {
                *latest = step;
            }
        }
        last.into_values().filter(|step| step.event < self.last_start).collect()
    }
}

pub(super) struct Facts<'a> {
    recording: &'a Recording,
    lineage: Lineage<'a>,
    pub(super) records: Vec<Record<'a>>,
    /// The record at each position, according to a reader or else to an acknowledgment that no
    /// reader contradicts.
    pub(super) stored: BTreeMap<Position, usize>,
    pub(super) read_back: BTreeSet<Position>,
    /// For each shard that was read to its end, how many events had happened when its last such
    /// reader began.
    whole: Map<Name, usize>,
    pub(super) consumers: Vec<Consumer<'a>>,
}

impl<'a> Facts<'a> {
    pub(super) fn of(recording: &'a Recording, judged: &Judgement) -> Self {
        let lineage = Lineage::of(&recording.history);
        let mut facts = Facts {
            recording,
            lineage,
            records: Default::default(),
            stored: Default::default(),
            read_back: Default::default(),
            whole: Default::default(),
            consumers: Default::default(),
        };
        facts.add_puts(judged);
        facts.add_reads();
        facts.add_consumers();
        facts
    }

    fn add_puts(&mut self, judged: &Judgement) {
        let Recording { history, recorders, .. } = self.recording;
        let survival = judged.findings.iter().filter(|it| it.promise == "acked_records_survive");
        let lost = survival.flat_map(|it| &it.records);
        let lost: Set<(Name, u64)> = lost.map(|name| (Name::of(&name.by), name.record)).collect();

        for record in history.records() {
            let is_of_application = recorders[&record.sender].application.is_some();
            self.records.push(Record {
                is_lost: lost.contains(&(record.sender, record.number)),
                has_intended_order: is_of_application && record.key.is_some(),
                key: record.key.map_or("", |key| &history[key]),
                by: record.sender.as_str(),
                number: record.number,
                ..Record::default()
            });
        }

        for (event, fact) in history.facts().enumerate() {
            match fact {
                Fact::Sent(id) => {
                    self.records[id.index()].sent.push(event);
                    self.records[id.index()].failure = None;
                }
                Fact::Refused(id, _) | Fact::Unknown(id, _) => {
                    self.records[id.index()].failure = Some(fact);
                    self.records[id.index()].has_failed = true;
                }
                Fact::Acked(id, place) => {
                    let record = &mut self.records[id.index()];
                    record.acked.get_or_insert(event);
                    if !record.is_lost {
                        self.stored.insert(history[place], id.index());
                    }
                }
                Fact::Read(_, seen) if history.is_explained(seen) => {
                    let Some(id) = history.record_of(seen) else { continue };
                    self.records[id.index()].key = &history[history[seen].key];
                    self.stored.insert(*history.position(seen), id.index());
                }
                _ => {}
            }
        }
    }

    fn add_reads(&mut self) {
        let history = &self.recording.history;
        // By key: the records that no recording has put.
        let mut counts = vec![0; history.key_count()];
        let mut unrecorded = Set::default();

        for fact in history.facts() {
            match fact {
                Fact::ReadAll(reader, shard) => {
                    self.whole.extend(history.beginning_of(reader).map(|it| (shard, it.after)));
                }
                Fact::Read(_, seen) | Fact::Passed(_, seen) => {
                    self.add_read(seen, &mut counts, &mut unrecorded);
                }
                _ => {}
            }
        }
    }

    fn add_read(&mut self, seen: Seen, counts: &mut [u64], unrecorded: &mut Set<(usize, usize)>) {
        let history = &self.recording.history;
        let Sighting { place, key, data } = history[seen];
        self.read_back.insert(history[place]);
        self.stored.entry(history[place]).or_insert_with(|| {
            counts[key.index()] += 1;
            let is_repeat = !unrecorded.insert((key.index(), data.index()));
            self.records.push(Record {
                number: counts[key.index()],
                key: &history[key],
                may_be_copy: is_repeat || history.first_with(data).is_some(),
                ..Record::default()
            });
            self.records.len() - 1
        });
    }

    /// Adds the groups in the order in which they appear.
    fn add_consumers(&mut self) {
        let Recording { history, recorders, .. } = self.recording;
        let applications = recorders.values().filter_map(|recorder| recorder.application);
        let starts = applications.filter(|it| it.is_consumer).map(|it| (it.after, it.group));
        let mut starts = BTreeSet::from_iter(starts).into_iter().peekable();

        for (event, fact) in history.facts().enumerate() {
            let (Fact::Processed(by, place) | Fact::Checkpoint(by, place)) = fact else { continue };
            while let Some((_, group)) = starts.next_if(|(after, _)| *after <= event) {
                self.consumer(group.as_str());
            }

            let group = recorders[&by].application.map_or("", |it| it.group.as_str());
            let step = Step { event, by: by.as_str(), at: &history[place] };
            match fact {
                Fact::Processed(..) => self.consumer(group).processed.push(step),
                _ => self.consumer(group).checkpoints.push(step),
            }
        }
        for (_, group) in starts {
            self.consumer(group.as_str());
        }

        for application in recorders.values().filter_map(|recorder| recorder.application) {
            let group = application.group.as_str();
            if let Some(consumer) = self.consumers.iter_mut().find(|it| it.group == group) {
                consumer.last_start = consumer.last_start.max(application.after);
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
        let is_unlisted = self.lineage.get(other.shard).is_none();
        one < other && (is_unlisted || self.lineage.descends(other.shard, one.shard))
    }

    /// The same for two user records, which may be in one aggregate.
    pub(super) fn copy_precedes(&self, one: &Copy, other: &Copy) -> bool {
        if one.at == other.at { one.entry < other.entry } else { self.precedes(&one.at, &other.at) }
    }

    /// What an independent reader has found in the stream, parents before children.
    pub(super) fn contents(&self) -> impl Iterator<Item = (Position, Content)> {
        let history = &self.recording.history;
        let sightings = history.facts().filter_map(|fact| match fact {
            Fact::Read(_, seen) | Fact::Passed(_, seen) => {
                Some((*history.position(seen), history[seen]))
            }
            _ => None,
        });
        BTreeMap::from_iter(sightings).into_iter().map(|(at, Sighting { key, data, .. })| {
            let data = Bytes::copy_from_slice(&history[data]);
            (at, Content { key: history[key].to_owned(), hash: None, data })
        })
    }

    /// Whether a shard is `ancestor`, or came from it.
    pub(super) fn descends(&self, shard: Name, ancestor: Name) -> bool {
        self.lineage.descends(shard, ancestor)
    }

    /// Whether a split or a merge has opened this shard.
    pub(super) fn is_child(&self, shard: Name) -> bool {
        self.lineage.get(shard).is_some_and(|seen| !seen.parents.is_empty())
    }

    /// How many events had happened by this time, in milliseconds since 1970.
    pub(super) fn events_until(&self, at_ms: u64) -> usize {
        let since_ms = at_ms.saturating_sub(self.recording.began_ms);
        self.recording.history.timed().take_while(|(at_ms, _)| *at_ms < since_ms).count()
    }

    /// The programs that have started and recorded nothing else.
    pub(super) fn idle_programs(&self) -> BTreeSet<&'a str> {
        let recorders = &self.recording.recorders;
        let group_of = |name: &Name| Some(recorders[name].application?.group.as_str());
        let mut idle = BTreeSet::from_iter(recorders.keys().filter_map(group_of));

        let senders = Set::from_iter(self.recording.history.records().iter().map(|it| it.sender));
        let producers = senders.iter().filter_map(group_of);
        for group in producers.chain(self.consumers.iter().map(|consumer| consumer.group)) {
            idle.remove(group);
        }
        idle
    }

    /// Whether a later reader must have found this position. One before the shard's oldest record
    /// may have expired.
    pub(super) fn should_be_read_back(&self, Step { event, at, .. }: &Step<'_>) -> bool {
        if self.lineage.get(at.shard).is_none() {
            return self.whole.values().any(|begun| begun > event);
        }
        let before = self.read_back.range::<Position, _>(..*at).next_back();
        self.whole.get(&at.shard) > Some(event) && before.is_some_and(|it| it.shard == at.shard)
    }

    /// `file:line`.
    pub(super) fn line(&self, step: &Step<'_>) -> String {
        self.recording.at(step.event)
    }
}
