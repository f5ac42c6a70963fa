//! Estimates how much of the moves is left, how long that takes, and why they wait. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::GroupId;
use tristream_proto::wire;

/// The speed is measured over this time.
const WINDOW: Duration = Duration::from_secs(10);

/// What the driver has seen so far.
#[derive(Default)]
pub(super) struct Progress {
    /// The bytes that each group has left, as far as they are known.
    bytes_left: BTreeMap<GroupId, u64>,
    /// Why the last step of a group failed.
    failures: BTreeMap<GroupId, String>,
    /// The groups and bytes that were left at recent times, oldest first.
    samples: VecDeque<(Instant, u64, u64)>,
}

impl Progress {
    pub(super) fn stepped(&mut self, group: GroupId, bytes_left: u64) {
        self.bytes_left.insert(group, bytes_left);
        self.failures.remove(&group);
    }

    pub(super) fn failed(&mut self, group: GroupId, why: String) {
        self.failures.insert(group, why);
    }

    /// The status of the groups that are `left`. `size` gives the bytes of a group that has not
    /// begun, if this node knows them; otherwise the group counts as an average one. `limit` is the
    /// operator's limit on the rate.
    pub(super) fn report(
        &mut self,
        left: &[GroupId],
        size: impl Fn(GroupId) -> Option<u64>,
        limit: Option<u64>,
        now: Instant,
    ) -> wire::MoveStatus {
        let is_left: BTreeSet<&GroupId> = left.iter().collect();
        self.bytes_left.retain(|group, _| is_left.contains(group));
        self.failures.retain(|group, _| is_left.contains(group));
        for &group in left {
            if !self.bytes_left.contains_key(&group) {
                self.bytes_left.extend(size(group).map(|bytes| (group, bytes)));
            }
        }
        let groups_left = left.len() as u64;
        let known = self.bytes_left.values().sum::<u64>();
        let average = known / self.bytes_left.len().max(1) as u64;
        let bytes_left = known + average * (groups_left - self.bytes_left.len() as u64);

        // The metadata group moves first and alone, which says nothing about the speed.
        if is_left.contains(&GroupId::META) {
            self.samples.clear();
        }
        self.samples.push_back((now, groups_left, bytes_left));
        while self.samples.get(1).is_some_and(|(at, ..)| now - *at >= WINDOW) {
            self.samples.pop_front();
        }
        let (since, groups_before, bytes_before) = self.samples[0];
        let seconds = (now - since).as_secs_f64();
        let groups_done = groups_before.saturating_sub(groups_left);
        let bytes_done = bytes_before.saturating_sub(bytes_left);
        let time = |left: u64, done: u64| {
            (done > 0).then(|| (left as f64 * seconds / done as f64).ceil() as u64)
        };
        let seconds_left = time(bytes_left, bytes_done).or(time(groups_left, groups_done));

        let mut waits = Vec::new();
        if let Some((group, why)) = self.failures.first_key_value() {
            let count = self.failures.len();
            waits.push(format!(
                "{count} of the groups cannot move now, for example group {group} ({why})"
            ));
        } else if seconds_left.is_none() && now - since >= WINDOW && groups_left > 0 {
            // The limit can be the cause only if records are being written, so that more is left
            // than before.
            let outrun = "the new node is not gaining on the records that are being written";
            waits.push(match limit {
                _ if bytes_left <= bytes_before => format!(
                    "nothing has been copied for {} s: see `tristream status`, and the log of the new node",
                    WINDOW.as_secs()
                ),
                Some(_) => format!("{outrun}: raise the limit with `tristream moves --rate`"),
                None => format!("{outrun}: reduce the load"),
            });
        }
        let bytes_per_second =
            if bytes_done > 0 { (bytes_done as f64 / seconds) as u64 } else { 0 };
        wire::MoveStatus {
            groups_left,
            bytes_left,
            bytes_per_second,
            seconds_left,
            waits,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEFT: [GroupId; 2] = [GroupId(1), GroupId(2)];

    #[test]
    fn the_time_left_follows_from_the_recent_speed() {
        let mut progress = Progress::default();
        let began = Instant::now();
        let first = progress.report(&LEFT, |_| Some(1_000), None, began);
        assert_eq!((first.bytes_left, first.seconds_left), (2_000, None));
        progress.stepped(LEFT[0], 600);
        let second = progress.report(&LEFT, |_| Some(1_000), None, began + Duration::from_secs(2));
        assert_eq!((second.bytes_left, second.bytes_per_second), (1_600, 200));
        assert_eq!((second.seconds_left, second.waits), (Some(8), vec![]));
    }

    #[test]
    fn moves_that_do_not_advance_say_why() {
        let mut progress = Progress::default();
        let began = Instant::now();
        progress.stepped(LEFT[0], 500);
        assert_eq!(progress.report(&LEFT, |_| None, Some(1), began).bytes_left, 1_000);
        let stuck = progress.report(&LEFT, |_| None, Some(1), began + WINDOW);
        assert!(stuck.waits[0].starts_with("nothing has been copied"), "{stuck:?}");
        progress.stepped(LEFT[0], 600);
        let outrun = progress.report(&LEFT, |_| None, Some(1), began + WINDOW);
        assert!(outrun.waits[0].contains("raise the limit"), "{outrun:?}");
        progress.failed(LEFT[1], "no quorum".to_owned());
        let failing = progress.report(&LEFT, |_| None, None, began + WINDOW);
        assert!(failing.waits[0].ends_with("group 2 (no quorum)"), "{failing:?}");
    }
}
