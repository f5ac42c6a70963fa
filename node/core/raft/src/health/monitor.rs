//! `Monitor`: the machine behind a lock, with its recent changes of state.
//!
//! Invariant: nothing is decided here. Must not know who observes or reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tristream_base::members::{Members, NODES_MAX};
use tristream_proto::wire;

use super::machine::Machine;
use super::{Action, Observation, Thresholds};

/// How many changes of state are shown, and for how long.
const CHANGES_MAX: usize = 8;
const CHANGE_LIFE: Duration = Duration::from_secs(600);
/// How many are kept for the log: enough for the loss of every peer at once.
const KEPT_MAX: usize = 2 * NODES_MAX;

/// The machine, as its observers and readers share it.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) limits: Thresholds,
    machine: Mutex<Machine>,
    changes: Mutex<VecDeque<Change>>,
}

#[derive(Debug)]
struct Change {
    at: Instant,
    text: String,
    is_warning: bool,
    is_logged: bool,
}

impl Monitor {
    pub(crate) fn new(limits: Thresholds, members: Arc<Members>) -> Monitor {
        let machine = Mutex::new(Machine::new(limits, members, Instant::now()));
        Monitor { limits, machine, changes: Mutex::default() }
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    /// Steps the machine, and keeps its reports. Only a tick has other actions, which are returned.
    pub(crate) fn observe(&self, observation: Observation) -> Vec<Action> {
        let mut machine = self.machine.lock();
        let at = Instant::now();
        let mut actions = machine.step(observation, at);

        actions.retain_mut(|action| {
            let Action::Report { text, is_warning } = action else { return true };
            let mut changes = self.changes.lock();
            changes.truncate(KEPT_MAX - 1);
            changes.push_front(Change {
                at,
                text: std::mem::take(text),
                is_warning: *is_warning,
                is_logged: false,
            });
            false
        });
        actions
    }

    /// The recent changes of state, newest first.
    pub(crate) fn changes(&self, node: &str) -> Vec<wire::HealthChange> {
        let changes = self.changes.lock();
        let recent = changes.iter().take(CHANGES_MAX).filter(|it| it.at.elapsed() < CHANGE_LIFE);
        recent
            .map(|it| wire::HealthChange {
                age_ms: it.at.elapsed().as_millis() as u64,
                text: it.text.clone(),
                node: node.to_owned(),
            })
            .collect()
    }

    pub(super) fn log_changes(&self) {
        let mut new = Vec::new();
        for change in self.changes.lock().iter_mut().take_while(|it| !it.is_logged) {
            change.is_logged = true;
            new.push((change.text.clone(), change.is_warning));
        }

        // The lock is released by now, because writing a line may block.
        for (text, is_warning) in new.into_iter().rev() {
            if is_warning {
                tracing::warn!("this node {text}")
            } else {
                tracing::info!("this node {text}")
            }
        }
    }
}
