//! Lost, old and copied disks, and the operator who deals with them as the manual says.
//!
//! Invariants: one zone at a time loses its memory, and only while no other one has damaged bits, so no group loses a
//! disk that it needs; a process runs on an outdated copy only while every running peer knows that it is outdated. Must
//! not know how replicas are moved.

use std::sync::Arc;

use rand::Rng;
use tristream_client::domain::NodeId;
use tristream_node::disk::SimulatedDisk;

use super::cluster::{Cluster, SYNC_MIN, Undo};
use super::fault::Milestone;
use super::inject::SOON_MS;
use super::place::{AZS, Ended, Flags, Place};
use super::watched::WatchedDisk;

/// A node is admitted only once the others run the new program. The operator restarts them within this time.
const UPGRADE_MAX_MS: u64 = 8_000;
/// The reasons for which a second copy may stop.
const REFUSALS: [&str; 3] = ["is a copy", "is stale", "was replaced by"];

/// The replacement that is under way, and the second copy.
#[derive(Default)]
pub(super) struct Replacement {
    /// Of the newest replacement.
    zone: usize,
    stage: Stage,
    twin: Option<Twin>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Whole,
    /// The node still runs on its own disk. It will be back on the copy after so many milliseconds.
    Copied(Snapshot, u64),
    /// The node runs on the copy, and must be refused.
    Stale(Snapshot),
    /// The zone waits for a successor, or for its moves.
    Joining,
}

/// A copy of a disk.
#[derive(Clone)]
struct Snapshot {
    zone: usize,
    node: NodeId,
    /// No later block is on it.
    block: u64,
    disk: SimulatedDisk,
}

/// A second copy, with its host and process once it has started.
struct Twin {
    of: Snapshot,
    running: Option<(String, Arc<Place>)>,
}

impl Replacement {
    /// The zone that is being replaced, or is about to be.
    pub(super) fn zone(&self) -> Option<usize> {
        (!matches!(self.stage, Stage::Whole)).then_some(self.zone)
    }

    /// The zone that was replaced last, or is being replaced.
    pub(super) fn newest_zone(&self) -> usize {
        self.zone
    }

    /// The second copy, while it runs.
    pub(super) fn twin(&self) -> Option<&Place> {
        Some(&self.twin.as_ref()?.running.as_ref()?.1)
    }

    /// The zone and the state of the replacement and of the second copy, for a recording.
    pub(super) fn words(&self) -> [Option<(usize, &'static str)>; 2] {
        let stage = match self.stage {
            Stage::Whole | Stage::Copied(..) => None,
            Stage::Stale(_) => Some("runs on an old copy of its disk"),
            Stage::Joining => Some("has lost its data and is being replaced"),
        };
        let twin = self.twin.as_ref().filter(|twin| twin.running.is_some());
        let twin = twin.map(|twin| (twin.of.zone, "has a second process on a copy of its disk"));
        [stage.map(|words| (self.zone, words)), twin]
    }
}

impl Cluster {
    /// Whether every acknowledged record survives the loss of this zone's disk.
    fn can_spare(&self, zone: usize) -> bool {
        let is_durable = self.places[zone].durability.get().is_none_or(|level| level.is_full());
        let mut damaged = self.rotten.into_iter().chain(self.replacement.zone());
        is_durable && damaged.all(|other| other == zone) && !self.places[zone].has_a_strange_disk()
    }

    /// The fault `lost_disk`. Returns whether it has happened.
    pub(super) fn destroy_disk(&mut self, zone: usize, back_after: u64) -> bool {
        let can_spare = self.can_spare(zone);
        if can_spare {
            self.swap_disk(zone, SimulatedDisk::new(), back_after);
            *self.places[zone].flags.lock() = Flags { join: true, rejoin: None };
            (self.replacement.zone, self.replacement.stage) = (zone, Stage::Joining);
        }
        can_spare
    }

    fn swap_disk(&mut self, zone: usize, disk: SimulatedDisk, back_after: u64) {
        self.power_loss(&[(zone, back_after)]);
        self.heal_disk(zone);
        disk.set_sync_latency(self.random.random(), SYNC_MIN, self.sync_max);
        self.places[zone].swap(self.watch(zone, disk));
        self.rotten = None;
        for other in (0..3).filter(|other| *other != zone) {
            if self.places[other].is_older() {
                let pause = self.random.random_range(0..UPGRADE_MAX_MS);
                self.after(pause, Undo::Kill(other));
            }
        }
    }

    /// `None` unless the zone's node runs.
    fn snapshot(&self, zone: usize) -> Option<Snapshot> {
        let (node, durable) = self.places[zone].window().mark()?;
        // The copy may also have the block that is being synced.
        Some(Snapshot { zone, node, block: durable + 1, disk: self.places[zone].disk().snapshot() })
    }

    /// Begins the fault `old_disk`.
    pub(super) fn copy_to_restore(&mut self, zone: usize, age: u64, back_after: u64) {
        let is_free = self.replacement.zone().is_none() && self.can_spare(zone);
        if let Some(copy) = self.snapshot(zone).filter(|_| is_free) {
            (self.replacement.zone, self.replacement.stage) =
                (zone, Stage::Copied(copy, back_after));
            self.after(age, Undo::Restore);
        }
    }

    pub(super) fn restore(&mut self) {
        let Stage::Copied(copy, back_after) = &self.replacement.stage else { return };
        let (copy, back_after) = (copy.clone(), *back_after);
        tracing::info!(zone = copy.zone, block = copy.block, "restoring an old copy");
        self.swap_disk(copy.zone, copy.disk.clone(), back_after);
        self.count("fault_old_disk", 1);
        self.replacement.stage = Stage::Stale(copy);
    }

    /// Whether this zone's node is on an old copy of its disk, and must be refused.
    pub(super) fn is_stale(&self, zone: usize) -> bool {
        matches!(&self.replacement.stage, Stage::Stale(copy) if copy.zone == zone)
    }

    /// Has the stale node start with `--rejoin` until its directory has a new id.
    pub(super) fn rejoin(&mut self) {
        if let Stage::Stale(copy) = &self.replacement.stage {
            tracing::info!(zone = copy.zone, "the operator sets --rejoin");
            self.places[copy.zone].flags.lock().rejoin = Some(copy.node);
            self.replacement.stage = Stage::Joining;
        }
    }

    /// Begins the fault `second_copy`.
    pub(super) fn copy_to_start(&mut self, zone: usize, age: u64) {
        if let (None, Some(of)) = (&self.replacement.twin, self.snapshot(zone)) {
            self.replacement.twin = Some(Twin { of, running: None });
            self.after(age, Undo::StartCopy);
        }
    }

    pub(super) fn start_copy(&mut self) {
        let Some(Twin { of, .. }) = self.replacement.twin.take() else { return };
        if !self.is_known_as_outdated(&of) {
            // A peer that has just restarted remembers little until its next pulse.
            self.replacement.twin = Some(Twin { of, running: None });
            return self.after(SOON_MS, Undo::StartCopy);
        }
        let disk = WatchedDisk::new(of.disk.clone(), Arc::new(|_| {}));
        let place = Arc::new(self.places[of.zone].twin(self.random.random(), disk));
        let host = format!("copy-{}", self.now);
        self.add_host(&host, place.clone());
        self.count("fault_second_copy", 1);
        self.replacement.twin = Some(Twin { of, running: Some((host, place)) });
    }

    /// Whether each peer that could talk to a process on this copy remembers more of its node, or its replacement.
    fn is_known_as_outdated(&self, &Snapshot { zone, node, block, .. }: &Snapshot) -> bool {
        let mut peers = (0..3).filter(|peer| *peer != zone).map(|peer| self.places[peer].window());
        peers.all(|peer| {
            peer.mark().is_none()
                || peer.remembered(node) > Some(block)
                || peer.view().is_some_and(|view| view.in_place_of(node) != node)
        })
    }

    /// What the operator does after each tick.
    pub(super) fn operate(&mut self) {
        match &self.replacement.stage {
            Stage::Stale(copy) if !self.is_known_as_outdated(copy) => {
                self.process_crash(self.replacement.zone, SOON_MS);
                self.rejoin();
            }
            Stage::Joining if self.is_replaced() => {
                tracing::info!(zone = self.replacement.zone, "the zone is whole again");
                self.count("nodes_replaced", 1);
                self.replacement.stage = Stage::Whole;
            }
            _ => {}
        }
        let Some(Twin { of, running: Some((host, place)) }) = &self.replacement.twin else {
            return;
        };
        let (ended, zone) = (place.state.lock().ended.take(), AZS[of.zone]);
        if ended.is_none() && self.is_known_as_outdated(of) {
            return;
        }
        self.sim.crash(host.as_str());
        self.replacement.twin = None;
        if let Some(Ended::Failed(reason) | Ended::NotStarted(reason)) = ended {
            match REFUSALS.iter().any(|words| reason.contains(words)) {
                true => self.count("second_copies_refused", 1),
                false => self.violate(format!("the copy of {zone} stopped itself: {reason}")),
            }
        }
    }

    /// Whether a view shows the zone's node as the newest successor, and no moves. An operator relies on that.
    fn is_replaced(&self) -> bool {
        let Some((node, _)) = self.places[self.replacement.zone].window().mark() else {
            return false;
        };
        self.places.iter().filter_map(|place| place.window().view()).any(|view| {
            view.successors.last().is_some_and(|it| it.node == node)
                && view.moves().next().is_none()
        })
    }

    /// What has yet to happen before the replacement that is under way reaches this milestone.
    pub(super) fn awaits(&self, milestone: Milestone) -> Option<String> {
        let Replacement { zone, stage, .. } = &self.replacement;
        let is_admitted = self.places[*zone].window().mark().is_some();
        let what = match stage {
            Stage::Whole => return None,
            Stage::Copied(..) | Stage::Stale(_) => "has not been refused",
            Stage::Joining if !is_admitted => "has not been admitted",
            Stage::Joining if milestone == Milestone::Admitted => return None,
            Stage::Joining => "has not received all its replicas",
        };
        Some(format!("the node in {} {what}", AZS[*zone]))
    }
}
