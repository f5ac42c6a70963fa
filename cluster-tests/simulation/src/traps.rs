//! Crashes at the failpoints of a move or a reshard.
//!
//! Invariant: the driver stays at the failpoint until the victim has lost power. Must not know how
//! either goes on.

use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tristream_base::failpoint::Failpoints;

use super::cluster::Cluster;
use super::fault::{Step, Victim};
use super::reshard_faults::{ReshardStep, ReshardVictim};

/// Longer than a tick.
const HOLD: Duration = Duration::from_millis(3);

/// A crash that waits for its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trap {
    pub(super) aim: Aim,
    pub(super) skip: u32,
    pub(super) back_after: u64,
}

/// The step at which a trap springs, and whom it hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    Move(Step, Victim),
    Reshard(ReshardStep, ReshardVictim),
}

/// The failpoints of one node's processes. All nodes have the same traps, since any may be the
/// driver.
#[derive(Default)]
pub(super) struct Traps {
    set: Mutex<Vec<Trap>>,
    /// The steps with a trap that were reached in this tick.
    reached: Mutex<Vec<&'static str>>,
}

impl Trap {
    fn failpoint(&self) -> &'static str {
        match self.aim {
            Aim::Move(Step::LearnerAdded, _) => "move.learner_added",
            Aim::Move(Step::Copying, _) => "move.copying",
            Aim::Move(Step::Joint, _) => "move.joint",
            Aim::Move(Step::Promoted, _) => "move.promoted",
            Aim::Move(Step::Finished, _) => "move.finished",
            Aim::Reshard(step, _) => step.failpoint(),
        }
    }
}

impl Failpoints for Traps {
    fn reach<'a>(&'a self, point: &'static str) -> BoxFuture<'a, ()> {
        let step = self.set.lock().iter().map(Trap::failpoint).find(|step| *step == point);
        self.reached.lock().extend(step);
        Box::pin(async move {
            if step.is_some() {
                tokio::time::sleep(HOLD).await;
            }
        })
    }
}

impl Traps {
    pub(super) fn clear(&self) {
        self.set.lock().clear();
    }

    /// Counts one pass of `step` against its first trap, and returns that trap if it springs.
    fn pass(&self, step: &str) -> Option<Trap> {
        let mut set = self.set.lock();
        let first = set.iter().position(|trap| trap.failpoint() == step)?;
        match set[first].skip.checked_sub(1) {
            Some(skip) => set[first].skip = skip,
            None => return Some(set.remove(first)),
        }
        None
    }
}

impl Cluster {
    pub(super) fn set_trap(&self, trap: Trap) {
        self.places.iter().for_each(|place| place.traps.set.lock().push(trap));
    }

    /// Carries out the crashes whose steps were reached in this tick.
    pub(super) fn spring_traps(&mut self) {
        for driver in 0..self.places.len() {
            let reached = std::mem::take(&mut *self.places[driver].traps.reached.lock());
            for step in reached {
                let passes = self.places.iter().map(|place| place.traps.pass(step));
                if let Some(trap) = passes.fold(None, Option::or) {
                    self.spring(trap, driver);
                }
            }
        }
    }

    fn spring(&mut self, trap: Trap, driver: usize) {
        tracing::info!(?trap, driver, "crash at a failpoint");
        let hit = match trap.aim {
            Aim::Move(_, victim) => self.crash_in_move(victim, driver, trap.back_after),
            Aim::Reshard(_, victim) => self.crash_in_reshard(victim, driver, trap.back_after),
        };
        self.count(&format!("crashes_at_{}", trap.failpoint()), hit.into());
    }

    fn crash_in_move(&mut self, victim: Victim, driver: usize, back_after: u64) -> bool {
        let replaced = self.replacement.newest_node();
        let (source, successor) = self.growth.ends_of_a_move().unwrap_or((replaced, replaced));
        let hit = match victim {
            Victim::Driver => self.power_loss(&[(driver, back_after)]),
            Victim::Leader => self.power_loss(&[(self.observer.newest_mover, back_after)]),
            Victim::Source => self.power_loss(&[(source, back_after)]),
            Victim::Successor => self.power_loss(&[(successor, back_after)]),
            Victim::SuccessorDisk => self.destroy_disk(successor, back_after),
        };
        self.count("fault_crash_in_move", hit.into());
        hit
    }

    fn crash_in_reshard(&mut self, victim: ReshardVictim, driver: usize, back_after: u64) -> bool {
        let leader = |shard: &Option<_>| self.leader_of(shard.as_ref()?);
        let (role, node) = match victim {
            ReshardVictim::Driver => ("driver", Some(driver)),
            ReshardVictim::ParentLeader => ("parent_leader", leader(&self.reshards.parent)),
            ReshardVictim::ChildLeader => ("child_leader", leader(&self.reshards.child)),
        };
        let hit = node.is_some_and(|node| self.power_loss(&[(node, back_after)]));
        self.count("fault_crash_in_reshard", hit.into());
        self.count(&format!("crashes_of_reshard.{role}"), hit.into());
        hit
    }
}
