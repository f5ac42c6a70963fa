//! What a run has observed so far. The parts of the run add to it, and the verdict reads it.
//!
//! Must not know the plan, and must not call the cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use tristream_checker::history::{Shared, with};
use tristream_checker::recording::FaultNote;
use tristream_client::recording::Note;

use crate::cluster::{Cluster, Node};
use crate::load::live::{NATIVE, POLLER};
use crate::load::subscriber;
use crate::run::fault_window::Injected;
use crate::run::judge::PowerLoss;
use crate::run::observations::Monitor;

#[derive(Default)]
pub(crate) struct Observed {
    /// The calls of the clients, and their results.
    pub(crate) history: Shared,
    /// The lines about faults, for the recording.
    pub(crate) notes: RefCell<Vec<FaultNote>>,
    /// The faults and reshards that have ended.
    pub(crate) events: RefCell<Vec<Injected>>,
    /// Also those that have not ended.
    pub(crate) power_losses: RefCell<Vec<PowerLoss>>,
    /// The nodes that the user has not brought back by the end of the load. The rest of the run
    /// does without them.
    pub(super) absent: RefCell<Vec<Node>>,
    pub(crate) monitor: RefCell<Monitor>,
    /// The times at which every replica had caught up.
    pub(crate) whole_at: RefCell<Vec<u64>>,
    /// The clients that have ended early and the promises that cannot be tested, each with the
    /// reason.
    pub(crate) skipped: RefCell<BTreeMap<&'static str, String>>,
    /// Whether a violation has ended the faults early, and not the user.
    pub(crate) has_stopped_itself: Cell<bool>,
}

impl Observed {
    pub(crate) fn enter(&self, phase: &str) {
        with(&self.history, |history| history.note(Note::Phase { name: phase.to_owned() }));
    }

    /// Notes something that was noticed only after it had happened.
    pub(crate) fn note_at(&self, at_ms: u64, note: Note) {
        with(&self.history, |history| history.note_at(Duration::from_millis(at_ms), note));
    }

    pub(super) fn is_absent(&self, node: &str) -> bool {
        self.absent.borrow().iter().any(|it| it.name == node)
    }

    pub(super) fn absent_zone(&self) -> Option<String> {
        self.absent.borrow().first().map(|node| node.zone.clone())
    }

    /// The readers whose waits count: the native one, the subscriber unless it was skipped, and the
    /// poller if there is an endpoint.
    pub(crate) fn consumers(
        &self,
        cluster: &Cluster,
    ) -> impl Iterator<Item = &'static str> + use<> {
        let subscriber =
            Some(subscriber::NAME).filter(|name| !self.skipped.borrow().contains_key(name));
        let poller = cluster.endpoint.as_ref().map(|_| POLLER);
        [NATIVE].into_iter().chain(subscriber).chain(poller)
    }
}
