//! Crashes at the failpoints of a move.
//!
//! Invariant: the driver stays at the failpoint until the victim has lost power. Must not know how a move goes on.

use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tristream_base::failpoint::Failpoints;

use super::cluster::Cluster;
use super::fault::{Step, Victim};

/// Longer than a tick.
const HOLD: Duration = Duration::from_millis(3);

/// A crash that waits for its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trap {
    pub(super) step: Step,
    pub(super) victim: Victim,
    pub(super) skip: u32,
    pub(super) back_after: u64,
}

/// The failpoints of one node's processes. All nodes have the same traps, since any may drive the moves.
#[derive(Default)]
pub(super) struct Traps {
    set: Mutex<Vec<Trap>>,
    /// The steps with a trap that were reached in this tick.
    reached: Mutex<Vec<Step>>,
}

fn failpoint(step: Step) -> &'static str {
    match step {
        Step::LearnerAdded => "move.learner_added",
        Step::Copying => "move.copying",
        Step::Joint => "move.joint",
        Step::Promoted => "move.promoted",
        Step::Finished => "move.finished",
    }
}

impl Failpoints for Traps {
    fn reach<'a>(&'a self, point: &'static str) -> BoxFuture<'a, ()> {
        let step = self.set.lock().iter().map(|it| it.step).find(|step| failpoint(*step) == point);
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
    fn pass(&self, step: Step) -> Option<Trap> {
        let mut set = self.set.lock();
        let first = set.iter().position(|trap| trap.step == step)?;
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
        tracing::info!(?trap, driver, "crash in a move");
        let (replaced, back_after) = (self.replacement.newest_node(), trap.back_after);
        let (source, successor) = self.growth.ends_of_a_move().unwrap_or((replaced, replaced));
        let hit = match trap.victim {
            Victim::Driver => self.power_loss(&[(driver, back_after)]),
            Victim::Leader => self.power_loss(&[(self.observer.newest_mover, back_after)]),
            Victim::Source => self.power_loss(&[(source, back_after)]),
            Victim::Successor => self.power_loss(&[(successor, back_after)]),
            Victim::SuccessorDisk => self.destroy_disk(successor, back_after),
        };
        self.count("fault_crash_in_move", hit.into());
        self.count(&format!("crashes_at_{}", failpoint(trap.step)), hit.into());
    }
}
