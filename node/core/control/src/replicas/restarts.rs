//! Tracks the shards whose group has stopped on this node: when to reopen each, and which failures
//! to log. Pure.
//!
//! Invariant: a group that stops again and again, or cannot be opened, is tried at growing
//! intervals. Must not know why groups stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::GroupId;

use super::retries::Retries;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// A group counts as healthy once it has run for this long after being reopened.
const SOUND_AFTER: Duration = Duration::from_secs(60);
/// The most distinct failure reasons that are logged for one group.
const REASONS_MAX: usize = 16;

/// The groups that have stopped, until they are healthy again.
pub struct Restarts {
    retries: Retries<GroupId>,
    groups: BTreeMap<GroupId, Restart>,
}

#[derive(Default)]
struct Restart {
    /// The reasons why it stopped or failed to open since it was last healthy.
    reasons: BTreeSet<String>,
    /// Since when the group runs again; `None` while it does not.
    runs_since: Option<Instant>,
}

impl Default for Restarts {
    fn default() -> Restarts {
        Restarts { retries: Retries::new(PAUSE_MIN, PAUSE_MAX), groups: BTreeMap::new() }
    }
}

impl Restarts {
    /// Notes that a group has stopped, or could not be opened again. Returns whether the reason is
    /// new since the group was last healthy.
    pub fn stopped(&mut self, group: GroupId, reason: &str, now: Instant) -> bool {
        self.retries.failed(group, now);
        let restart = self.groups.entry(group).or_default();
        restart.runs_since = None;
        restart.reasons.len() < REASONS_MAX && restart.reasons.insert(reason.to_owned())
    }

    /// Notes that a group was opened again.
    pub fn opened(&mut self, group: GroupId, now: Instant) {
        if let Some(restart) = self.groups.get_mut(&group) {
            restart.runs_since = Some(now);
        }
    }

    /// Whether a group has stopped and was not opened since.
    pub(super) fn is_down(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|restart| restart.runs_since.is_none())
    }

    /// A warning for the operator while any group is down.
    pub fn warning(&self) -> Option<String> {
        let mut down = self.groups.iter().filter(|(_, restart)| restart.runs_since.is_none());
        let (group, restart) = down.next()?;
        let name =
            if group.is_shard() { format!("group {group}") } else { "the lease tables".into() };
        let others = match down.count() {
            0 => String::new(),
            count => format!(", as have {count} more"),
        };
        Some(format!(
            "the replica of {name} has stopped ({}){others}: the node keeps trying to reopen it; if this lasts, \
             replace the node",
            restart.reasons.first()?
        ))
    }

    /// The groups to open again now; those that failed least come first.
    pub(super) fn due(&self, now: Instant) -> Vec<GroupId> {
        let is_due = |group: &GroupId| self.is_down(*group) && self.retries.is_due(*group, now);
        let mut due: Vec<GroupId> = self.groups.keys().copied().filter(is_due).collect();
        due.sort_by_key(|&group| self.retries.times(group));
        due
    }

    /// Forgets the groups that are healthy again, and returns them.
    pub fn sound(&mut self, now: Instant) -> Vec<GroupId> {
        let is_sound = |restart: &Restart| {
            restart.runs_since.is_some_and(|since| now.duration_since(since) >= SOUND_AFTER)
        };
        let sound = self.groups.iter().filter(|(_, restart)| is_sound(restart));
        let sound: Vec<GroupId> = sound.map(|(&group, _)| group).collect();
        self.retain(|group| !sound.contains(&group));
        sound
    }

    /// Forgets all groups but those to `keep`.
    pub(super) fn retain(&mut self, keep: impl Fn(GroupId) -> bool) {
        self.groups.retain(|&group, _| keep(group));
        self.retries.retain(keep);
    }

    /// When `due` or `sound` next has something new. Leaves out groups for which `is_busy` is true.
    pub fn next(&self, is_busy: impl Fn(GroupId) -> bool) -> Option<Instant> {
        let retry = self.retries.next_due(|group| self.is_down(group) && !is_busy(group));
        let running = self.groups.values().filter_map(|restart| restart.runs_since);
        let sound = running.min().map(|since| since + SOUND_AFTER);
        [retry, sound].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(7);

    #[tokio::test(start_paused = true)]
    async fn a_group_that_stops_again_and_again_waits_longer_and_is_news_once() {
        let begun = Instant::now();
        let mut restarts = Restarts::default();
        let mut now = begun;
        let mut pauses = Vec::new();
        for round in 0..12 {
            assert_eq!(restarts.stopped(A, "a full moon", now), round == 0, "round {round}");
            assert!(restarts.is_down(A));
            assert!(restarts.due(now).is_empty());
            let due = restarts.next(|_| false).expect("a next try");
            assert_eq!(restarts.due(due), [A]);
            assert_eq!(restarts.next(|_| true), None, "while it is being opened");
            pauses.push((due - now).as_secs());
            restarts.opened(A, due);
            now = due + SOUND_AFTER - Duration::from_millis(1);
            assert!(!restarts.is_down(A));
            assert!(restarts.sound(now).is_empty());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300]);
        assert!(restarts.stopped(A, "a new moon", now), "another reason");
        assert!(!restarts.stopped(A, "a full moon", now));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_keeps_running_is_sound_and_begins_anew() {
        let now = Instant::now();
        let mut restarts = Restarts::default();
        restarts.stopped(A, "x", now);
        restarts.stopped(A, "x", now);
        restarts.opened(A, now);
        assert_eq!(restarts.next(|_| false), Some(now + SOUND_AFTER));
        assert_eq!(restarts.sound(now + SOUND_AFTER), [A]);
        assert_eq!((restarts.next(|_| false), restarts.sound(now + SOUND_AFTER)), (None, vec![]));
        assert!(restarts.stopped(A, "x", now), "it was sound");
        assert_eq!(restarts.next(|_| false), Some(now + PAUSE_MIN));
        restarts.retain(|group| group != A);
        assert!(!restarts.is_down(A));
        assert!(restarts.next(|_| false).is_none());
    }
}
