//! Decides when this node stands for election in the groups that have no leader, and in which order. Pure.
//!
//! Invariants: replicas take turns, so that they seldom depose each other; attempts that fail cost a bounded rate,
//! however many groups there are. Must not know how an election works.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::{GroupId, NodeId};

/// How long each replica waits for the one whose turn is before its own.
const TURN: Duration = Duration::from_millis(200);
const PATIENCE_TIMES_MAX: u32 = 8;
/// The pause after an attempt doubles from this ...
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// ... up to this, and what each group on the agenda adds.
const PAUSE_MAX: Duration = Duration::from_millis(400);
const PAUSE_PER_GROUP: Duration = Duration::from_millis(1);

/// A group without a leader, as its replica here sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vacancy {
    pub(super) term: u64,
    /// How long to leave it to an election that may be under way.
    pub(super) patience: Duration,
    /// How many replicas go before this one.
    pub(super) turn: u32,
    /// When the last leader last sent something.
    pub(super) heard: Option<Instant>,
}

/// The groups without a leader.
#[derive(Default)]
pub(super) struct Agenda {
    items: BTreeMap<GroupId, Item>,
}

struct Item {
    vacancy: Vacancy,
    since: Instant,
    /// When the next attempt is due, if not by the vacancy's turn.
    again: Option<Instant>,
    attempts: u32,
    /// Terms in a row that began without a leader.
    terms: u32,
    is_wanted: bool,
}

impl Item {
    fn due(&self) -> Instant {
        // Elections that fail one after the other need more time: the disks may be slow.
        let patience = self.vacancy.patience * self.terms.clamp(1, PATIENCE_TIMES_MAX);
        self.again.unwrap_or(self.since + patience + TURN * self.vacancy.turn)
    }
}

impl Agenda {
    /// Notes whether a group has no leader. A new term begins the wait anew: somebody stands for election.
    pub(super) fn note(&mut self, id: GroupId, vacancy: Option<Vacancy>, now: Instant) {
        match (vacancy, self.items.get_mut(&id)) {
            (None, _) => drop(self.items.remove(&id)),
            (Some(vacancy), Some(item)) if item.vacancy.term == vacancy.term => {
                item.vacancy = vacancy
            }
            (Some(vacancy), before) => {
                let terms = before.map_or(0, |item| item.terms.saturating_add(1));
                self.items.insert(
                    id,
                    Item { vacancy, since: now, again: None, attempts: 0, terms, is_wanted: false },
                );
            }
        }
    }

    /// A peer has come or gone, so what failed before may succeed now: the replicas take turns from the start.
    pub(super) fn begin_anew(&mut self, now: Instant) {
        for item in self.items.values_mut().filter(|item| item.attempts > 0) {
            (item.again, item.attempts) = (Some(now + TURN * item.vacancy.turn), 0);
        }
    }

    /// This replica is to stand without waiting for its turn.
    pub(super) fn urge(&mut self, id: GroupId, now: Instant) {
        if let Some(item) = self.items.get_mut(&id) {
            item.again = Some(now);
        }
    }

    /// A request waits for the group.
    pub(super) fn want(&mut self, id: GroupId) {
        if let Some(item) = self.items.get_mut(&id) {
            item.is_wanted = true;
        }
    }

    /// Notes an attempt that begins now. Returns the pause until the next one.
    pub(super) fn attempt(&mut self, id: GroupId, now: Instant) -> Duration {
        let others = PAUSE_PER_GROUP * self.items.len() as u32;
        let Some(item) = self.items.get_mut(&id) else { return PAUSE_MIN };
        let longest = if id.is_meta() { PAUSE_MAX } else { PAUSE_MAX + others };
        let pause = (PAUSE_MIN * (1 << item.attempts.min(16))).min(longest);
        (item.again, item.attempts) = (Some(now + pause), item.attempts.saturating_add(1));
        pause
    }

    /// The groups that are due, the most urgent first: the metadata, those that requests wait for, those in which it is
    /// this replica's turn, those that were written last.
    pub(super) fn due(&self, now: Instant) -> Vec<GroupId> {
        let mut due: Vec<_> = self.items.iter().filter(|(_, item)| item.due() <= now).collect();
        due.sort_by_key(|(id, Item { vacancy, is_wanted, attempts, .. })| {
            (!id.is_meta(), !is_wanted, *attempts, vacancy.turn, Reverse(vacancy.heard))
        });
        due.into_iter().map(|(id, _)| *id).collect()
    }

    /// When the next group is due, if there is any.
    pub(super) fn next(&self) -> Option<Instant> {
        self.items.values().map(Item::due).min()
    }
}

/// How many of the `candidates`, in the order of their ids, go before `me`. The order differs by group, so that the
/// leaderships are spread. Among all nodes the first is the one that a new stream prefers.
pub(super) fn turn(candidates: &[NodeId], me: NodeId, id: GroupId) -> u32 {
    let count = candidates.len().max(1) as u64;
    let place = candidates.iter().filter(|node| **node < me).count() as u64;
    ((place + count - id.0 % count) % count) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Vacancy = Vacancy { term: 1, patience: Duration::ZERO, turn: 0, heard: None };

    #[test]
    fn the_metadata_comes_first_then_what_is_wanted_then_what_was_written_last() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        for id in 0..5 {
            let heard = Some(now + TURN * [0, 1, 3, 2, 0][id]);
            agenda.note(GroupId(id as u64), Some(Vacancy { heard, ..FIRST }), now);
        }
        agenda.want(GroupId(4));
        assert_eq!(agenda.due(now), [0, 4, 2, 3, 1].map(GroupId));
    }

    #[test]
    fn a_replica_waits_for_its_turn_and_for_an_election_unless_it_is_urged() {
        let (mut agenda, now, id) = (Agenda::default(), Instant::now(), GroupId(1));
        agenda.note(id, Some(Vacancy { turn: 1, ..FIRST }), now);
        assert_eq!(agenda.next(), Some(now + TURN));
        agenda.note(id, Some(Vacancy { term: 2, patience: 3 * TURN, ..FIRST }), now + TURN);
        assert_eq!(agenda.next(), Some(now + 4 * TURN));
        agenda.note(id, Some(Vacancy { term: 3, patience: 3 * TURN, ..FIRST }), now + TURN);
        assert_eq!(agenda.next(), Some(now + 7 * TURN), "the second election gets twice the time");
        agenda.urge(id, now + TURN);
        assert_eq!(agenda.due(now + TURN), [id]);
        agenda.note(id, None, now + TURN);
        assert_eq!(agenda.next(), None);
    }

    #[test]
    fn many_groups_that_fail_try_seldom_until_a_peer_comes_or_goes() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        for id in (1..=5_000).map(GroupId) {
            agenda.note(id, Some(FIRST), now);
        }
        for id in (1..=5_000).map(GroupId).cycle().take(50_000) {
            agenda.attempt(id, now);
        }
        assert_eq!(agenda.due(now + Duration::from_secs(5)), []);
        agenda.begin_anew(now);
        assert_eq!(agenda.due(now).len(), 5_000);
    }

    #[test]
    fn survivors_take_turns_and_groups_spread() {
        let survivors = [NodeId(1), NodeId(3)];
        let turns = |id| survivors.map(|me| turn(&survivors, me, GroupId(id)));
        assert_eq!((turns(4), turns(5)), ([0, 1], [1, 0]));
        let all = [1, 2, 3].map(NodeId);
        assert_eq!(all.map(|me| turn(&all, me, GroupId(4))), [2, 0, 1]);
    }
}
