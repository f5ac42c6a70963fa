//! What the clients of a run did over time: their calls, their latencies, how far the readers were
//! behind, and the figures of each fault.
//!
//! A long run is measured one window of time after the other, and its records are then forgotten.
//! Invariant: what is kept between two windows has a bounded size. Must not judge.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::nodes::Nodes;
use super::window::{Accused, Window};
use super::{Timeline, calls, costs, latency, readers};
use crate::history::History;

/// A long run stores this in its recording, so its fields are a format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Traffic {
    pub(super) costs: costs::Costs,
    pub(super) steps: Vec<costs::Step>,
    pub(super) calls: calls::Calls,
    pub(super) latencies: Vec<latency::Put>,
    pub(super) readers: Vec<readers::Reader>,
}

impl Traffic {
    pub(super) fn of(run: &Timeline<'_>, nodes: &Nodes, accused: &Accused) -> Traffic {
        let noted = run.rounds().and_then(|rounds| Traffic::deserialize(&rounds.traffic).ok());
        noted.unwrap_or_else(|| {
            let mut meter = Meter::default();
            meter.measure(run, nodes, &Window { times: 0..u64::MAX }, accused);
            meter.traffic(nodes)
        })
    }
}

/// The traffic so far.
#[derive(Default)]
pub(crate) struct Meter {
    costs: costs::Tallies,
    calls: calls::Log,
    latencies: Vec<latency::Put>,
    readers: readers::Lanes,
}

impl Meter {
    /// Adds these times of a run that still goes on. The history must have all of their events.
    /// `accused` are the records that a breach is about, by sender and number.
    pub(crate) fn add(
        &mut self,
        history: &History,
        stream: &str,
        times: Range<u64>,
        accused: &Accused,
    ) {
        let run = Timeline::in_progress(history, stream, history.age_ms());
        self.measure(&run, &Nodes::of(&run), &Window { times }, accused);
    }

    /// The traffic of the run, for its recording. The history has the notes of its faults.
    pub(crate) fn finish(self, history: &History, stream: &str) -> serde_json::Value {
        let run = Timeline::in_progress(history, stream, history.age_ms());
        serde_json::json!(self.traffic(&Nodes::of(&run)))
    }

    fn measure(&mut self, run: &Timeline<'_>, nodes: &Nodes, window: &Window, accused: &Accused) {
        self.calls.add(run, window, accused);
        latency::add(&mut self.latencies, run, window);
        self.readers.add(run, window);
        self.costs.add(run, nodes, window);
    }

    fn traffic(self, nodes: &Nodes) -> Traffic {
        Traffic {
            costs: self.costs.costs(nodes),
            steps: self.costs.steps(),
            calls: self.calls.finish(),
            latencies: self.latencies,
            readers: self.readers.finish(),
        }
    }
}
