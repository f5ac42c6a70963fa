//! What a run has noted of each fault: lost records, new leaders, waits and failed calls.

use std::collections::HashMap;

use tristream_client::recording::Note;

use super::{Cell, Costs};
use crate::report::{Timeline, wording};

pub(crate) const HEADINGS: [&str; 4] = ["Lost", "New leaders", "Longest wait", "Failed calls"];

/// A figure is `None` if the run has not measured it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    lost: Option<u64>,
    failover_ms: Option<u64>,
    wait_ms: Option<u64>,
    failed_calls: Option<u64>,
}

impl Effects {
    /// In the order of [`HEADINGS`].
    pub(crate) fn cells(&self) -> [Cell; 4] {
        let count = |count: u64| Cell { text: count.to_string(), number: Some(count as f64) };
        let time = |ms: u64| Cell { text: wording::duration(ms), number: Some(ms as f64) };
        [
            self.lost.map(count),
            self.failover_ms.map(time),
            self.wait_ms.map(time),
            self.failed_calls.map(count),
        ]
        .map(Option::unwrap_or_default)
    }
}

impl Costs {
    pub(in crate::report) fn add_effects(&mut self, run: &Timeline<'_>) {
        let mut by_id = HashMap::<&str, Effects>::new();
        for (_, _, note) in run.notes() {
            match note {
                Note::FaultEffects { id, failover_ms, wait_ms, failed_calls } => {
                    let effects = by_id.entry(id).or_default();
                    effects.lost.get_or_insert(0);
                    effects.failover_ms = *failover_ms;
                    effects.wait_ms = *wait_ms;
                    effects.failed_calls = *failed_calls;
                }
                Note::Lost(loss) if let Some(id) = &loss.fault_id => {
                    *by_id.entry(id).or_default().lost.get_or_insert(0) += loss.count;
                }
                _ => {}
            }
        }

        for cost in &mut self.faults {
            cost.effects = by_id.get(cost.id.as_str()).copied().unwrap_or_default();
        }
    }
}
