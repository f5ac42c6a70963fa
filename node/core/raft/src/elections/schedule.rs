//! Decides when this node starts elections in the groups that have no leader, and in which order.
//! Pure.
//!
//! Invariants: replicas take turns, so that they seldom depose each other; the rate of failing
//! attempts is bounded, however many groups there are. Must not know how an election works.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::{GroupId, NodeId};

/// How long each replica waits for the one whose turn is before its own.
const TURN: Duration = Duration::from_millis(200);
/// The grace period doubles with each term that begins without a leader, at most this often. It
/// then outlasts the syncs of an election on the slowest disks that do not count as stalled.
const GRACE_DOUBLINGS_MAX: u32 = 4;
/// The first pause after an attempt. It doubles with each further attempt.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause after an attempt, and what each scheduled group adds to that limit.
const PAUSE_MAX: Duration = Duration::from_millis(400);
const PAUSE_PER_GROUP: Duration = Duration::from_millis(1);

/// A group without a leader, as its replica here sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderlessGroup {
    pub(super) term: u64,
    /// How long to wait for an election that may be in progress.
    pub(super) grace_period: Duration,
    /// How many replicas may start an election before this one.
    pub(super) turn: u32,
    /// When the last message from the former leader arrived.
    pub(super) last_contact: Option<Instant>,
}

/// The groups without a leader, and when the next attempt is due in each.
#[derive(Default)]
pub(super) struct ElectionSchedule {
    items: BTreeMap<GroupId, Item>,
}

struct Item {
    leaderless: LeaderlessGroup,
    since: Instant,
    /// When the next attempt is due. `None`: the grace period and the replica's turn determine
    /// that.
    next_attempt: Option<Instant>,
    attempts: u32,
    /// How many consecutive terms began without a leader.
    terms: u32,
    is_wanted: bool,
}

impl Item {
    fn due(&self) -> Instant {
        // Elections that fail one after the other need more time: the disks may be slow.
        let doublings = self.terms.saturating_sub(1).min(GRACE_DOUBLINGS_MAX);
        let grace_period = self.leaderless.grace_period * (1 << doublings);
        self.next_attempt.unwrap_or(self.since + grace_period + TURN * self.leaderless.turn)
    }
}

impl ElectionSchedule {
    /// Records whether a group has no leader. A new term restarts the wait, because it means that
    /// an election has begun.
    pub(super) fn update(
        &mut self,
        id: GroupId,
        leaderless: Option<LeaderlessGroup>,
        now: Instant,
    ) {
        match (leaderless, self.items.get_mut(&id)) {
            (None, _) => drop(self.items.remove(&id)),
            (Some(leaderless), Some(item)) if item.leaderless.term == leaderless.term => {
                item.leaderless = leaderless
            }
            (Some(leaderless), before) => {
                let terms = before.map_or(0, |item| item.terms.saturating_add(1));
                self.items.insert(
                    id,
                    Item {
                        leaderless,
                        since: now,
                        next_attempt: None,
                        attempts: 0,
                        terms,
                        is_wanted: false,
                    },
                );
            }
        }
    }

    /// Resets the backoff, so that the replicas take turns from the start. For when a peer has gone
    /// down or returned, because an attempt that failed before may succeed now.
    pub(super) fn reset_backoff(&mut self, now: Instant) {
        for item in self.items.values_mut() {
            item.terms = 0;
            if item.attempts > 0 {
                item.next_attempt = Some(now + TURN * item.leaderless.turn);
                item.attempts = 0;
            }
        }
    }

    /// Makes the group's next attempt due now, without waiting for this replica's turn.
    pub(super) fn expedite(&mut self, id: GroupId, now: Instant) {
        if let Some(item) = self.items.get_mut(&id) {
            item.next_attempt = Some(now);
        }
    }

    /// Records that a request is waiting for the group to have a leader.
    pub(super) fn want(&mut self, id: GroupId) {
        if let Some(item) = self.items.get_mut(&id) {
            item.is_wanted = true;
        }
    }

    /// Records an attempt that begins now. Returns the pause until the next one.
    pub(super) fn attempt(&mut self, id: GroupId, now: Instant) -> Duration {
        let others = PAUSE_PER_GROUP * self.items.len() as u32;
        let Some(item) = self.items.get_mut(&id) else { return PAUSE_MIN };

        let longest = if id.is_meta() { PAUSE_MAX } else { PAUSE_MAX + others };
        let pause = (PAUSE_MIN * (1 << item.attempts.min(16))).min(longest);

        item.next_attempt = Some(now + pause);
        item.attempts = item.attempts.saturating_add(1);
        pause
    }

    /// The groups that are due, the most urgent first: the metadata group, then those that requests
    /// are waiting for, those with fewer attempts, those in which it is this replica's turn, and
    /// those that were written most recently.
    pub(super) fn due(&self, now: Instant) -> Vec<GroupId> {
        let mut due: Vec<_> = self.items.iter().filter(|(_, item)| item.due() <= now).collect();
        due.sort_by_key(|(id, Item { leaderless, is_wanted, attempts, .. })| {
            (
                !id.is_meta(),
                !is_wanted,
                *attempts,
                leaderless.turn,
                Reverse(leaderless.last_contact),
            )
        });
        due.into_iter().map(|(id, _)| *id).collect()
    }

    /// When the next group is due, if there is any.
    pub(super) fn next(&self) -> Option<Instant> {
        self.items.values().map(Item::due).min()
    }
}

/// How many of the `candidates`, in the order of their ids, go before `me`. The starting point
/// differs by group, which spreads the leaderships. If all nodes are candidates, the first is the
/// preferred leader of a new stream's shard.
pub(super) fn turn(candidates: &[NodeId], me: NodeId, id: GroupId) -> u32 {
    let count = candidates.len().max(1) as u64;
    let position = candidates.iter().filter(|node| **node < me).count() as u64;
    ((position + count - id.0 % count) % count) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: LeaderlessGroup =
        LeaderlessGroup { term: 1, grace_period: Duration::ZERO, turn: 0, last_contact: None };

    #[test]
    fn the_metadata_comes_first_then_what_is_wanted_then_what_was_written_last() {
        let mut schedule = ElectionSchedule::default();
        let now = Instant::now();
        for id in 0..5 {
            let last_contact = Some(now + TURN * [0, 1, 3, 2, 0][id]);
            schedule.update(
                GroupId(id as u64),
                Some(LeaderlessGroup { last_contact, ..FIRST }),
                now,
            );
        }
        schedule.want(GroupId(4));
        assert_eq!(schedule.due(now), [0, 4, 2, 3, 1].map(GroupId));
    }

    #[test]
    fn a_replica_waits_for_its_turn_and_for_an_election_unless_it_is_expedited() {
        let mut schedule = ElectionSchedule::default();
        let now = Instant::now();
        let id = GroupId(1);
        schedule.update(id, Some(LeaderlessGroup { turn: 1, ..FIRST }), now);
        assert_eq!(schedule.next(), Some(now + TURN));
        schedule.update(
            id,
            Some(LeaderlessGroup { term: 2, grace_period: 3 * TURN, ..FIRST }),
            now + TURN,
        );
        assert_eq!(schedule.next(), Some(now + 4 * TURN));
        schedule.update(
            id,
            Some(LeaderlessGroup { term: 3, grace_period: 3 * TURN, ..FIRST }),
            now + TURN,
        );
        assert_eq!(
            schedule.next(),
            Some(now + 7 * TURN),
            "the second election gets twice the time"
        );
        schedule.expedite(id, now + TURN);
        assert_eq!(schedule.due(now + TURN), [id]);
        schedule.update(id, None, now + TURN);
        assert_eq!(schedule.next(), None);
    }

    #[test]
    fn failed_elections_double_the_grace_period_until_a_peer_comes_or_goes() {
        let mut schedule = ElectionSchedule::default();
        let now = Instant::now();
        for (term, factor) in (1..).zip([1, 1, 2, 4, 8, 16, 16]) {
            let leaderless = LeaderlessGroup { term, grace_period: TURN, ..FIRST };
            schedule.update(GroupId::META, Some(leaderless), now);
            assert_eq!(schedule.next(), Some(now + factor * TURN));
        }

        schedule.reset_backoff(now);
        assert_eq!(schedule.next(), Some(now + TURN));
    }

    #[test]
    fn many_groups_that_fail_try_seldom_until_a_peer_comes_or_goes() {
        let mut schedule = ElectionSchedule::default();
        let now = Instant::now();
        for id in (1..=5_000).map(GroupId) {
            schedule.update(id, Some(FIRST), now);
        }
        for id in (1..=5_000).map(GroupId).cycle().take(50_000) {
            schedule.attempt(id, now);
        }
        assert_eq!(schedule.due(now + Duration::from_secs(5)), []);
        schedule.reset_backoff(now);
        assert_eq!(schedule.due(now).len(), 5_000);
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
