//! Ends a round: decides which records are settled, and replaces the history by a copy without
//! them.
//!
//! A record is carried over if more may be learned of it, or if later records must be compared with
//! it:
//!
//! | carried over | why |
//! |---|---|
//! | a record that some reader has not passed, or whose call is open | it is not judged yet |
//! | a record with an event of the last second | a fault that concerns it may not be noted yet |
//! | a recent record of unknown outcome that nobody has read | it may still be stored |
//! | the last record of each key and of each shard | the next one must come after it |

use std::time::Duration;

use super::evidence;
use crate::history::{
    Asked, Event, Fact, History, Key, Map, Name, Position, RecordId, Selection, SequenceNumber,
    Set, ShardSeen, Source,
};

/// No event is forgotten sooner.
pub const YOUNG_MS: u64 = 1_000;
/// A put of unknown outcome may be stored after twice the longest fault, or while it is among so
/// many newest ones.
const DOUBT_TIME: Duration = Duration::from_secs(600);
const DOUBTS_MIN: usize = 20_000;

/// Who must have passed a record before it is forgotten.
pub struct Readers<'a> {
    /// At least one. Each began at the oldest record.
    pub names: &'a [&'static str],
    /// Whether there is also a consumer group.
    pub has_group: bool,
}

/// The history as it was at the end of a round.
pub struct Round {
    /// With all its records, also those that are carried over.
    pub history: History,
    /// The events before this time are not young.
    pub until_ms: u64,
    /// The reader whose records go into the digests.
    pub(super) model: Name,
    /// By shard: all readers have passed this number.
    pub(super) settled: Map<Name, SequenceNumber>,
    pub(super) forgotten_faults: usize,
    /// By record.
    carried: Vec<bool>,
}

impl History {
    /// Ends a round, if at least `records_min` records and half of all are settled. `shards` is a
    /// list of the stream's shards from just now.
    pub fn end_round(
        &mut self,
        readers: &Readers<'_>,
        shards: Vec<ShardSeen>,
        records_min: usize,
    ) -> Option<Round> {
        let listed: Set<Name> = shards.iter().map(|seen| Name::of(&seen.shard)).collect();
        if !self.are_all_listed(&listed) {
            return None;
        }

        let until_ms = self.age_ms().checked_sub(YOUNG_MS)?;
        let model = Name::of(readers.names.first()?);
        let settled = self.settled(readers, until_ms);
        let carried = self.carried(&Cut { settled: &settled, listed: &listed, model, until_ms });

        // Copying the rest then takes no longer than it took to gather what is forgotten.
        let forgotten = carried.iter().filter(|is_carried| !**is_carried).count();
        if forgotten < records_min.max(carried.len() / 2) {
            return None;
        }

        // Lists of different nodes have no order, so each is a source of its own.
        self.push_seen(Source(self.moment() as u32 | 1), Event::Map(shards));
        let history = std::mem::take(self);
        let mut round = Round { history, until_ms, model, settled, forgotten_faults: 0, carried };
        *self = round.rest();
        round.forgotten_faults = evidence::forget_old_notes(self);
        round.history.is_in_progress = true;
        Some(round)
    }

    /// The node that has listed the shards may not know the newest yet.
    fn are_all_listed(&self, listed: &Set<Name>) -> bool {
        let earlier = self.listings().iter().flatten();
        let earlier: Set<Name> = earlier.map(|seen| Name::of(&seen.shard)).collect();
        self.positions().iter().all(|at| listed.contains(&at.shard) || earlier.contains(&at.shard))
    }

    /// By shard: the highest number that all readers had passed by this time.
    fn settled(&self, readers: &Readers<'_>, until_ms: u64) -> Map<Name, SequenceNumber> {
        let mut fronts: Map<Name, Map<Name, SequenceNumber>> =
            readers.names.iter().map(|name| (Name::of(name), Map::default())).collect();
        for fact in self.facts().take(self.events_until(until_ms)) {
            let Fact::Read(reader, seen) = fact else { continue };
            let Some(front) = fronts.get_mut(&reader) else { continue };
            let position = self.position(seen);
            let highest = front.entry(position.shard).or_default();
            *highest = position.number.max(*highest);
        }

        let mut fronts = Vec::from_iter(fronts.into_values());
        fronts.extend(readers.has_group.then(|| self.group.fronts()));

        let mut settled = self.past.settled.clone();
        for shard in fronts[0].keys() {
            let Some(Some(lowest)) = fronts.iter().map(|front| front.get(shard)).min() else {
                continue;
            };
            let known = settled.entry(*shard).or_insert(*lowest);
            *known = (*lowest).max(*known);
        }
        settled
    }

    /// By record: whether it is carried over.
    fn carried(&self, cut: &Cut<'_>) -> Vec<bool> {
        let mut fates = vec![Fate::default(); self.records().len()];
        for (at_ms, fact) in self.timed() {
            let (id, place) = match fact {
                Fact::Read(_, seen) => (self.record_of(seen), Some(self[seen].place)),
                Fact::Acked(id, place) => (Some(id), Some(place)),
                _ => (fact.put(), None),
            };
            let Some(fate) = id.map(|id| &mut fates[id.index()]) else { continue };

            fate.is_unsettled |= at_ms >= cut.until_ms;
            fate.is_unsettled |= place.is_some_and(|place| !cut.is_settled(&self[place]));
            match fact {
                Fact::Read(..) => fate.is_read = true,
                Fact::Sent(_) | Fact::SentAgain(_) => fate.has_ended = false,
                Fact::Unknown(..) => {
                    fate.has_ended = true;
                    fate.doubted_ms = Some(at_ms);
                }
                _ => fate.has_ended = true,
            }
        }

        let mut carried = Vec::from_iter(fates.iter().map(|it| it.is_unsettled || !it.has_ended));
        let lasts = self.lasts(cut, |id| !carried[id.index()] && fates[id.index()].is_read);
        for id in lasts.into_iter().chain(doubted(&fates, cut.until_ms)) {
            carried[id.index()] = true;
        }
        carried
    }

    /// Among the `candidates`, the last of each key and of each shard that was acknowledged, and
    /// the last that was read.
    fn lasts(&self, cut: &Cut<'_>, candidates: impl Fn(RecordId) -> bool) -> Vec<RecordId> {
        let mut of_keys = Map::<(bool, Option<Key>), RecordId>::default();
        let mut of_shards = Map::<(bool, Name), RecordId>::default();
        for fact in self.facts() {
            let (id, place) = match fact {
                Fact::Acked(id, place) => (Some(id), place),
                Fact::Read(by, seen) if by == cut.model => (self.record_of(seen), self[seen].place),
                _ => continue,
            };
            let shard = self[place].shard;
            let Some(id) = id.filter(|id| candidates(*id) && cut.listed.contains(&shard)) else {
                continue;
            };

            let is_ack = matches!(fact, Fact::Acked(..));
            of_keys.insert((is_ack, self[id].key), id);
            of_shards.insert((is_ack, shard), id);
        }
        of_keys.into_values().chain(of_shards.into_values()).collect()
    }
}

struct Cut<'a> {
    settled: &'a Map<Name, SequenceNumber>,
    listed: &'a Set<Name>,
    model: Name,
    until_ms: u64,
}

impl Cut<'_> {
    /// A shard that is no longer listed has expired, so nobody will read more of it.
    fn is_settled(&self, position: &Position) -> bool {
        let is_passed = self.settled.get(&position.shard) >= Some(&position.number);
        is_passed || !self.listed.contains(&position.shard)
    }
}

/// What has become of a record.
#[derive(Clone, Copy, Default)]
struct Fate {
    /// Whether its last attempt has an outcome.
    has_ended: bool,
    is_read: bool,
    /// It has a young event, or one at a position that is not settled.
    is_unsettled: bool,
    /// When an attempt last ended with an unknown outcome.
    doubted_ms: Option<u64>,
}

/// The records of unknown outcome that may still appear.
fn doubted(fates: &[Fate], now_ms: u64) -> Vec<RecordId> {
    let mut doubted = Vec::new();
    for (index, fate) in fates.iter().enumerate().rev().filter(|(_, fate)| !fate.is_read) {
        let Some(since_ms) = fate.doubted_ms else { continue };
        let is_recent = Duration::from_millis(now_ms.saturating_sub(since_ms)) < DOUBT_TIME;
        if is_recent || doubted.len() < DOUBTS_MIN {
            doubted.push(RecordId(index as u32));
        }
    }
    doubted
}

impl Round {
    pub(super) fn is_carried(&self, id: RecordId) -> bool {
        self.carried[id.index()]
    }

    pub(super) fn is_settled(&self, position: &Position) -> bool {
        self.settled.get(&position.shard) >= Some(&position.number)
    }

    /// What was carried over, as a history that can be judged like that of the round.
    pub(super) fn carried(&self) -> History {
        let mut carried = self.rest();
        carried.is_in_progress = true;
        carried
    }

    /// The history with which the next round begins.
    fn rest(&self) -> History {
        let history = &self.history;
        let keeps_other = |fact| match fact {
            Fact::Read(_, seen) => !self.is_settled(history.position(seen)),
            Fact::Map(listing) => listing.index() + 1 == history.listings().len(),
            _ => true,
        };
        let mut rest =
            history.excerpt(&Selection { records: &self.carried, keeps_other: &keeps_other });
        rest.past.settled.clone_from(&self.settled);
        rest.tables.forget_settled();
        rest.group.forget_settled();

        // A tip is about earlier acks only. A reader that began at `LATEST` also owes later ones.
        let young = rest.events_until(self.until_ms);
        rest.probes.tips.clear();
        rest.probes.firsts_after_latest.clear();
        rest.probes
            .begun
            .retain(|(it, _)| matches!(it.asked, Asked::Latest { told } if told > young));
        rest
    }
}
