//! Adds up the verdicts of all rounds.

use tristream_client::recording::{Breach, Finding};

use crate::history::{History, RecordId};
use crate::promises::{TOLD_MAX, Verdict};

/// The records that the breaches of one promise name, over all rounds. The first has no limit.
const NAMED_MAX: usize = 10_000;

/// What one promise says of a whole run.
#[derive(Clone, Debug)]
pub struct Total {
    /// Its name.
    pub promise: &'static str,
    /// Its counts and its first breach.
    pub finding: Finding,
    /// The first few breaches in words.
    pub told: Vec<String>,
}

/// In the order of their first verdicts.
#[derive(Default)]
pub(super) struct Totals(Vec<Total>);

impl Totals {
    /// Adds a verdict, without the part that is judged `again` in the next round. Returns whether
    /// any breach is left. Only the records that this round is the last to have are named.
    pub(super) fn add_round(
        &mut self,
        verdict: &Verdict,
        again: Option<&Verdict>,
        history: &History,
        is_last: impl Fn(RecordId) -> bool,
    ) -> bool {
        let Total { finding, told, .. } = self.of(verdict.promise);
        let broken = verdict.broken.saturating_sub(again.map_or(0, |again| again.broken));
        let checked = verdict.checked.saturating_sub(again.map_or(0, |again| again.checked));
        finding.checked += checked.max(broken);
        if broken == 0 {
            return false;
        }

        let is_first = finding.broken == 0;
        finding.broken += broken;
        if is_first {
            finding.breach = verdict.first_breach(|id| history.name(id));
        }
        let new = Vec::from_iter(verdict.told.iter().filter(|it| !told.contains(it)).cloned());
        told.extend(new);
        told.truncate(TOLD_MAX);

        for id in verdict.records.iter().filter(|id| is_last(**id)) {
            if is_first || finding.records.len() < NAMED_MAX {
                finding.records.push(history.name(*id));
            } else {
                finding.further_records += 1;
            }
        }
        true
    }

    /// Adds `checked` comparisons of forgotten records, and their `differences`, which are about so
    /// many `records`.
    pub(super) fn add_comparison(
        &mut self,
        promise: &'static str,
        checked: u64,
        differences: Vec<String>,
        records: usize,
    ) {
        let Total { finding, told, .. } = self.of(promise);
        finding.checked += checked.max(differences.len() as u64);
        finding.broken += differences.len() as u64;
        finding.further_records += records;
        if let Some(what) = differences.first() {
            finding
                .breach
                .get_or_insert_with(|| Breach { what: what.clone(), ..Breach::default() });
        }
        told.extend(differences);
        told.truncate(TOLD_MAX);
    }

    pub(super) fn take(&mut self) -> Vec<Total> {
        std::mem::take(&mut self.0)
    }

    fn of(&mut self, promise: &'static str) -> &mut Total {
        let index = self.0.iter().position(|total| total.promise == promise).unwrap_or_else(|| {
            let finding = Finding { promise: promise.to_owned(), ..Finding::default() };
            self.0.push(Total { promise, finding, told: Vec::new() });
            self.0.len() - 1
        });
        &mut self.0[index]
    }
}
