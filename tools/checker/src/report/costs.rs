//! What each fault cost the clients, beside the same figures without faults.
//!
//! Invariants: a put counts in every period in which it was under way, so a stall never looks like
//! a lack of data. What never ended is slower than everything that did. Must not judge.

pub(super) mod effects;
mod figures;
mod puts;
mod tallies;

use serde::{Deserialize, Serialize};

use super::{Span, wording};
use effects::Effects;
pub(super) use figures::{Cell, FEW, Figures, HEADINGS, NEVER};
pub(super) use tallies::Tallies;

/// The phase in which a run has replaced the user's load with a light one, so that its readers can
/// catch up. It is no measure of the time without faults.
pub const LIGHT_LOAD: &str = "light load";

/// The figures of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Costs {
    pub(super) without_faults: Figures,
    pub(super) faults: Vec<Cost>,
}

/// The figures of one fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cost {
    pub(super) at_ms: u64,
    pub(super) until_ms: u64,
    /// As in its notes.
    id: String,
    #[serde(skip)]
    pub(super) effects: Effects,
    pub(super) what: String,
    /// Its kind in a word or two.
    pub(super) label: String,
    #[serde(flatten)]
    pub(super) figures: Figures,
}

/// The figures of one step of the time axis.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Step {
    #[serde(flatten)]
    pub(super) span: Span,
    #[serde(flatten)]
    pub(super) figures: Figures,
}

/// The figures in words, which are the same in the terminal and on the page.
#[derive(Debug, Serialize)]
pub(super) struct Table {
    /// The headings, the time without faults, and each fault. The last column names the row.
    rows: Vec<Vec<String>>,
    footnotes: Vec<&'static str>,
}

impl Costs {
    /// A terminal has the effects in a table of their own.
    pub(super) fn table_with_effects(&self) -> Table {
        let mut table = self.table();
        if self.faults.iter().all(|cost| cost.effects == Effects::default()) {
            return table;
        }

        let of_faults = self.faults.iter().map(|cost| cost.effects);
        let cells = [Effects::default()].into_iter().chain(of_faults);
        let texts = cells.map(|effects| effects.cells().map(|cell| cell.text));
        let columns = [effects::HEADINGS.map(str::to_owned)].into_iter().chain(texts);
        for (row, texts) in table.rows.iter_mut().zip(columns) {
            row.splice(1..1, texts);
        }
        table
    }

    fn table(&self) -> Table {
        let headings = ["At"].into_iter().chain(HEADINGS).chain(["During"]);
        let mut rows = vec![headings.map(str::to_owned).collect()];
        rows.push(row(String::new(), &self.without_faults, "no fault"));
        for Cost { at_ms, what, figures, .. } in &self.faults {
            rows.push(row(wording::duration(*at_ms), figures, what));
        }
        Table { rows, footnotes: self.footnotes() }
    }

    /// Explains the marks that the figures have.
    pub(super) fn footnotes(&self) -> Vec<&'static str> {
        let all = self.faults.iter().map(|cost| &cost.figures).chain([&self.without_faults]);
        let times = Vec::from_iter(all.flat_map(Figures::times).flatten());
        let few = times.iter().any(|time| time.too_few).then_some(FEW);
        let never = times.iter().any(|time| time.ms.is_none()).then_some(NEVER);
        few.into_iter().chain(never).collect()
    }

    /// The table for a terminal.
    pub fn lines(&self) -> Vec<String> {
        let Table { mut rows, footnotes } = self.table();
        rows[0].iter_mut().for_each(|heading| heading.make_ascii_uppercase());

        let mut lines = Vec::new();
        for row in &rows {
            let Some((name, cells)) = row.split_last() else { continue };
            let padded = cells
                .iter()
                .zip(&rows[0])
                .map(|(cell, heading)| format!("{cell:>width$}  ", width = heading.len().max(8)));
            lines.push(String::from_iter(padded) + name);
        }
        lines.extend(footnotes.into_iter().map(str::to_owned));
        lines
    }
}

fn row(at: String, figures: &Figures, name: &str) -> Vec<String> {
    let cells = figures.cells().map(|cell| cell.text);
    [at].into_iter().chain(cells).chain([name.to_owned()]).collect()
}
