//! `RecentEntries`: the newest entries that this node created in one group, when each disk synced
//! them, and when they were acknowledged.
//!
//! No I/O and no clock. Invariants: rows are sorted by term and index; a report about an entry
//! covers earlier entries only within its term, because a later leader may have replaced the
//! others; an entry is acknowledged once. Must not know other groups.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tristream_log::EntryId;
use tristream_proto::domain::Durability;
use tristream_proto::wire;

/// For how many of a shard's newest entries its leader remembers how they were acknowledged.
pub const RECEIPTS_MAX: usize = 256;
/// The leader forgets them once the shard has had no new entry for this long.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// Replicas of a group.
pub(super) const ZONES: usize = 3;

/// The index of a node's zone in the arrays of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(pub(super) usize);

impl Slot {
    pub(super) const LEADER: Slot = Slot(0);
}

#[derive(Default)]
pub(super) struct RecentEntries {
    rows: VecDeque<Row>,
    /// As many as the shard has entries in flight; none at full durability.
    waiters: Vec<Waiter>,
}

/// One entry. Its times are microseconds since `appended`.
struct Row {
    term: u64,
    index: u64,
    appended: Instant,
    synced_us: [Option<u32>; ZONES],
    acknowledged: Option<Acknowledged>,
}

#[derive(Clone, Copy)]
struct Acknowledged {
    after_us: u32,
    level: Durability,
    on_disk: [bool; ZONES],
}

/// A proposal whose puts are acknowledged before its commit.
struct Waiter {
    /// openraft reveals the entry id of a proposal only at its commit, so the entry is recognized
    /// by the address of its command. This handle keeps the address from being reused.
    command: Bytes,
    entry: Option<EntryId>,
    level: Durability,
    wake: oneshot::Sender<EntryId>,
}

impl RecentEntries {
    pub(super) fn wait_for(
        &mut self,
        command: Bytes,
        level: Durability,
    ) -> oneshot::Receiver<EntryId> {
        let (wake, woken) = oneshot::channel();
        self.waiters.retain(|waiter| !waiter.wake.is_closed());
        self.waiters.push(Waiter { command, entry: None, level, wake });
        woken
    }

    /// The leader has the entry in memory.
    pub(super) fn appended(&mut self, id: EntryId, command: &Bytes, now: Instant) {
        // Another leader is replicating entries that this node created earlier.
        if self.rows.back().is_some_and(|row| row.key() >= key(id)) {
            return;
        }
        if self.rows.len() == RECEIPTS_MAX {
            self.rows.pop_front();
        }
        let term = id.term;
        let index = id.index;
        let synced_us = [None; ZONES];
        self.rows.push_back(Row { term, index, appended: now, synced_us, acknowledged: None });
        let is_its = |waiter: &&mut Waiter| std::ptr::eq(&*waiter.command, &**command);
        if let Some(waiter) = self.waiters.iter_mut().find(is_its) {
            waiter.entry = Some(id);
        }
        self.reached(Durability::LeaderMemory, id, now);
    }

    /// A follower has the entries in memory. With the leader that is a quorum.
    pub(super) fn held(&mut self, upto: EntryId, now: Instant) {
        self.reached(Durability::QuorumMemory, upto, now);
    }

    pub(super) fn synced(&mut self, slot: Slot, upto: EntryId, now: Instant) {
        let end = self.rows.partition_point(|row| row.key() <= key(upto));
        let is_unrecorded =
            |row: &&mut Row| row.term == upto.term && row.synced_us[slot.0].is_none();
        for row in self.rows.range_mut(..end).rev().take_while(is_unrecorded) {
            row.synced_us[slot.0] = Some(row.age_us(now));
        }
        match slot {
            Slot::LEADER => self.reached(Durability::LeaderFsync, upto, now),
            _ => self.held(upto, now),
        }
    }

    pub(super) fn committed(&mut self, id: EntryId, now: Instant) {
        if let Some(row) = find(&mut self.rows, id) {
            row.acknowledge(Durability::QuorumFsync, now);
        }
    }

    /// `zones`: in the order of the slots.
    pub(super) fn ack<'a>(
        &mut self,
        id: EntryId,
        zones: impl Iterator<Item = &'a str>,
    ) -> Option<wire::Ack> {
        let row = find(&mut self.rows, id)?;
        let Acknowledged { after_us, level, on_disk } = row.acknowledged?;
        let copy = |(slot, az): (usize, &str)| wire::ZoneCopy {
            az: az.to_owned(),
            on_disk_at_ack: on_disk[slot],
            on_disk_after_us: row.synced_us[slot],
        };
        let mut zones: Vec<_> = zones.enumerate().map(copy).collect();
        zones.sort_by(|a, b| a.az.cmp(&b.az));
        Some(wire::Ack { durability: level.to_string(), after_us, zones })
    }

    /// Drops the abandoned waiters. Returns whether anything of use remains.
    pub(super) fn sweep(&mut self, now: Instant) -> bool {
        self.waiters.retain(|waiter| !waiter.wake.is_closed());
        let is_recent = self.rows.back().is_some_and(|row| now - row.appended < IDLE_MAX);
        is_recent || !self.waiters.is_empty()
    }

    /// Wakes those who wait for `level` with entries up to `upto`.
    fn reached(&mut self, level: Durability, upto: EntryId, now: Instant) {
        let is_covered = |id: EntryId| id.term == upto.term && id.index <= upto.index;
        let is_due =
            |waiter: &mut Waiter| waiter.level == level && waiter.entry.is_some_and(is_covered);
        for waiter in self.waiters.extract_if(.., is_due) {
            if let Some(id) = waiter.entry
                && waiter.wake.send(id).is_ok()
                && let Some(row) = find(&mut self.rows, id)
            {
                row.acknowledge(level, now);
            }
        }
    }
}

impl Row {
    fn key(&self) -> (u64, u64) {
        (self.term, self.index)
    }

    /// Saturates at 71 minutes.
    fn age_us(&self, now: Instant) -> u32 {
        u32::try_from((now - self.appended).as_micros()).unwrap_or(u32::MAX)
    }

    fn acknowledge(&mut self, level: Durability, now: Instant) {
        let after_us = self.age_us(now);
        let on_disk = self.synced_us.map(|at| at.is_some());
        self.acknowledged.get_or_insert(Acknowledged { after_us, level, on_disk });
    }
}

fn key(id: EntryId) -> (u64, u64) {
    (id.term, id.index)
}

fn find(rows: &mut VecDeque<Row>, id: EntryId) -> Option<&mut Row> {
    let at = rows.binary_search_by_key(&key(id), Row::key).ok()?;
    rows.get_mut(at)
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::NodeId;

    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term, node: NodeId(1), index }
    }

    fn ack(recent: &mut RecentEntries, id: EntryId) -> Option<wire::Ack> {
        recent.ack(id, ["az-b", "az-a", "az-c"].into_iter())
    }

    #[test]
    fn each_level_waits_for_its_own_copies_of_its_own_entry() {
        use Durability::{LeaderFsync, LeaderMemory, QuorumMemory};
        for (level, due) in [(LeaderMemory, 1), (LeaderFsync, 6), (QuorumMemory, 7)] {
            let mut recent = RecentEntries::default();
            let now = Instant::now();
            let command = Bytes::from("put");
            let mut woken = recent.wait_for(command.clone(), level);
            let steps: [&dyn Fn(&mut RecentEntries); 8] = [
                &|recent| recent.appended(id(2, 4), &Bytes::copy_from_slice(&command), now),
                &|recent| recent.appended(id(2, 5), &command, now),
                &|recent| recent.synced(Slot::LEADER, id(2, 4), now),
                &|recent| recent.held(id(2, 4), now),
                &|recent| recent.synced(Slot::LEADER, id(3, 9), now),
                &|recent| recent.held(id(3, 9), now),
                &|recent| recent.synced(Slot::LEADER, id(2, 5), now),
                &|recent| recent.held(id(2, 6), now),
            ];
            for (at, step) in steps.into_iter().enumerate() {
                step(&mut recent);
                assert_eq!(woken.try_recv().ok(), (at == due).then_some(id(2, 5)), "{level} {at}");
            }
            recent.committed(id(2, 5), now);
            assert_eq!(ack(&mut recent, id(2, 5)).unwrap().durability, level.name());
        }
    }

    #[test]
    fn a_receipt_tells_the_disks_at_the_ack_from_later_ones() {
        let mut recent = RecentEntries::default();
        let begun = Instant::now();
        let at = |micros| begun + Duration::from_micros(micros);
        recent.appended(id(1, 3), &Bytes::new(), begun);
        recent.synced(Slot(2), id(1, 3), at(10));
        recent.synced(Slot::LEADER, id(1, 4), at(20));
        assert_eq!(ack(&mut recent, id(1, 3)), None);
        recent.committed(id(1, 3), at(30));
        recent.synced(Slot(1), id(2, 8), at(35));
        recent.synced(Slot(1), id(1, 3), at(40));
        recent.synced(Slot(2), id(1, 3), at(50));
        let ack = ack(&mut recent, id(1, 3)).unwrap();
        let zones = ack.zones.iter().map(|zone| (zone.on_disk_at_ack, zone.on_disk_after_us));
        assert_eq!(Vec::from_iter(zones), [(false, Some(40)), (true, Some(20)), (true, Some(10))]);
        assert_eq!(ack.after_us, 30);
    }

    #[test]
    fn only_the_newest_are_kept_and_none_of_an_idle_shard() {
        let mut recent = RecentEntries::default();
        let now = Instant::now();
        for index in 0..=RECEIPTS_MAX as u64 {
            recent.appended(id(1, index), &Bytes::new(), now);
            recent.committed(id(1, index), now);
        }
        assert!(ack(&mut recent, id(1, 0)).is_none());
        assert!(ack(&mut recent, id(1, 1)).is_some());
        assert!(recent.rows.capacity() * size_of::<Row>() <= 16 << 10);
        drop(recent.wait_for(Bytes::new(), Durability::LeaderFsync));
        assert!(recent.sweep(now + IDLE_MAX / 2));
        assert!(!recent.sweep(now + IDLE_MAX));
    }
}
