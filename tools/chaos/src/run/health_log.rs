//! Collects the changes of health that the nodes list in the cluster's status. Pure.
//!
//! A status gives only the age of a change, as of some moment during the request. Each further
//! status that lists the change narrows down its time.

use tristream_client::recording::Note;
use tristream_client::wire::HealthChange;

use crate::span::{Span, overlap};

/// Allows for rounding, and for clocks that run at slightly different rates.
const SLACK_MS: u64 = 50;
/// A long run keeps only the newest changes: about those of the faults that its report shows.
const CHANGES_MAX: usize = 4_000;

#[derive(Default)]
pub(crate) struct HealthLog(Vec<Change>);

struct Change {
    node: String,
    text: String,
    /// It happened at some time in this span.
    within: Span,
}

impl HealthLog {
    /// Adds what a status lists, except for changes from before the run.
    pub(super) fn add(&mut self, request: Span, changes: Vec<HealthChange>) {
        let mut listed = Vec::new();
        for HealthChange { node, text, age_ms } in changes {
            let Some(earliest) = request.start.checked_sub(age_ms) else { continue };
            let within = earliest.saturating_sub(SLACK_MS)..request.end - age_ms + SLACK_MS;

            let known = self.0.iter().enumerate().position(|(place, known)| {
                let is_alike = known.node == node && known.text == text;
                is_alike && overlap(&known.within, &within) > 0 && !listed.contains(&place)
            });
            listed.push(known.unwrap_or(self.0.len()));

            match known.map(|place| &mut self.0[place].within) {
                Some(span) => *span = span.start.max(within.start)..span.end.min(within.end),
                None => self.0.push(Change { node, text, within }),
            }
        }

        let surplus = self.0.len().saturating_sub(CHANGES_MAX);
        self.0.drain(..surplus);
    }

    /// Each change with its most likely time.
    pub(super) fn notes(&self) -> impl Iterator<Item = (u64, Note)> {
        self.0.iter().map(|change| {
            let Change { node, text, within } = change;
            let suspect = change.suspect().map(str::to_owned);
            let note = Note::Health { node: node.clone(), what: text.clone(), suspect };
            (within.start.midpoint(within.end), note)
        })
    }
}

impl Change {
    /// The node that is in trouble. A status has this only in words.
    fn suspect(&self) -> Option<&str> {
        if self.text.starts_with("went out of service") {
            return Some(&self.node);
        }
        self.text.strip_prefix("lost ")?.split(',').next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_noted_once_at_the_time_of_the_quickest_status() {
        let text = "lost b, because it is silent";
        let aged = |age_ms| HealthChange { node: "a".into(), text: text.into(), age_ms };
        let mut log = HealthLog::default();
        log.add(2_000..3_000, vec![aged(9_000), aged(1_900)]);
        log.add(4_000..5_000, vec![aged(3_000), aged(2_500)]);
        log.add(6_000..6_000, vec![aged(5_000), aged(4_500)]);

        let note = Note::Health { node: "a".into(), what: text.into(), suspect: Some("b".into()) };
        assert_eq!(Vec::from_iter(log.notes()), [(1_000, note.clone()), (1_500, note)]);
    }

    #[test]
    fn a_long_run_keeps_the_newest_changes() {
        let mut log = HealthLog::default();
        for second in 1..=CHANGES_MAX as u64 + 10 {
            let change = HealthChange { node: "a".into(), text: "left".into(), age_ms: 0 };
            log.add(second * 1_000..second * 1_000, vec![change]);
        }
        assert_eq!(log.notes().count(), CHANGES_MAX);
        assert_eq!(log.notes().next().unwrap().0, 11_000);
    }
}
