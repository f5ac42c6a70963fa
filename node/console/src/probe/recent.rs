//! The newest probes of this node, so that a page learns their outcomes after it has reconnected.
//!
//! Invariant: their number is bounded. Must not know whether an entry survives.

use std::collections::VecDeque;

use serde::Serialize;
use tristream_log::EntryId;
use tristream_proto::domain::{CallId, GroupId};

use crate::log_tail::Entry;

const PUTS_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct Recent(VecDeque<Put>);

#[derive(Clone, Serialize)]
pub(crate) struct Put {
    #[serde(skip)]
    group: GroupId,
    #[serde(skip)]
    call: CallId,
    id: u32,
    number: u64,
    entry: Option<Entry>,
    /// Whether it was refused because the shard is sealed, so that it belongs in a child.
    met_seal: bool,
    #[serde(flatten)]
    outcome: Outcome,
}

/// What a producer would have been told.
#[derive(Clone, Serialize)]
#[serde(tag = "outcome", content = "reason", rename_all = "snake_case")]
pub(super) enum Outcome {
    Waiting,
    Acknowledged,
    Refused(String),
    Unknown(String),
}

impl Recent {
    pub(crate) fn of(&self, group: GroupId) -> Vec<Put> {
        self.0.iter().filter(|put| put.group == group).cloned().collect()
    }

    pub(super) fn has(&self, id: u32) -> bool {
        self.0.iter().any(|put| put.id == id)
    }

    pub(super) fn add(&mut self, group: GroupId, call: CallId, id: u32, number: u64) {
        if self.0.len() == PUTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Put {
            group,
            call,
            id,
            number,
            entry: None,
            met_seal: false,
            outcome: Outcome::Waiting,
        });
    }

    pub(super) fn set_entry(&mut self, call: CallId, entry: Option<EntryId>) {
        self.matching(call).for_each(|put| put.entry = entry.map(Entry::from));
    }

    pub(super) fn set_outcome(&mut self, call: CallId, outcome: Outcome, met_seal: bool) {
        for put in self.matching(call) {
            put.outcome = outcome.clone();
            put.met_seal = met_seal;
        }
    }

    fn matching(&mut self, call: CallId) -> impl Iterator<Item = &mut Put> {
        self.0.iter_mut().filter(move |put| put.call == call)
    }
}
