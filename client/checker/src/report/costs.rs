//! What each fault cost the clients, beside the same figures without faults.
//!
//! Invariants: a put counts in every period in which it was under way, so a stall never looks like
//! a lack of data. What never ended is slower than everything that did. Must not judge.

mod figures;
mod puts;

use serde::Serialize;

use super::nodes::Nodes;
use super::{Span, Timeline, wording};
pub(super) use figures::{Cell, FEW, Figures, HEADINGS, NEVER};
use puts::Put;

/// The time around a fault that does not count as free of faults. A disk stalls before it loses
/// power, and a node catches up after it returns.
const BEFORE_MS: u64 = 500;
const AFTER_MS: u64 = 2_000;
/// The shortest period that is measured, also for a fault without a duration.
const PERIOD_MS_MIN: u64 = 1_000;
const STEPS_MAX: u64 = 600;

/// The figures of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Costs {
    pub(super) without_faults: Figures,
    pub(super) faults: Vec<Cost>,
}

/// The figures of one fault.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Cost {
    pub(super) at_ms: u64,
    pub(super) until_ms: u64,
    pub(super) what: String,
    #[serde(skip)]
    pub(super) label: String,
    #[serde(flatten)]
    pub(super) figures: Figures,
}

/// The figures of one step of the time axis.
#[derive(Debug, Serialize)]
pub(super) struct Step {
    #[serde(flatten)]
    span: Span,
    #[serde(flatten)]
    figures: Figures,
}

/// The figures in words, which are the same in the terminal and on the page.
#[derive(Debug, Serialize)]
pub(super) struct Table {
    /// The headings, the time without faults, and each fault. The last column names the row.
    rows: Vec<Vec<String>>,
    footnotes: Vec<&'static str>,
}

/// The puts of a run.
pub(super) struct Load {
    puts: Vec<Put>,
    /// The times in which a producer ran. They do not overlap.
    active: Vec<Span>,
}

impl Load {
    pub(super) fn of(run: &Timeline<'_>) -> Load {
        let (puts, producers) = puts::of(run);
        let mut active = Vec::new();
        for span in producers {
            active = without(&active, span);
            active.push(span);
        }
        Load { puts, active }
    }

    pub(super) fn costs(&self, nodes: &Nodes) -> Costs {
        let faults = nodes.faults.iter().filter_map(|fault| {
            let Span { from, to } = fault.span;
            let period = Span { from, to: to.max(from.saturating_add(PERIOD_MS_MIN)) };
            Some(Cost {
                at_ms: from,
                until_ms: to,
                what: fault.what.clone(),
                label: fault.label.clone(),
                figures: self.during(period)?,
            })
        });
        Costs { without_faults: self.without_faults(nodes), faults: faults.collect() }
    }

    pub(super) fn steps(&self, length: u64) -> Vec<Step> {
        let width = length.div_ceil(STEPS_MAX).next_multiple_of(PERIOD_MS_MIN);
        let steps = (0..length.div_ceil(width)).filter_map(|number| {
            let from = number * width;
            let span = Span { from, to: from.saturating_add(width) };
            Some(Step { span, figures: self.during(span)? })
        });
        steps.collect()
    }

    /// `None` if no producer ran in this period.
    fn during(&self, period: Span) -> Option<Figures> {
        let parts = Vec::from_iter(self.active.iter().filter_map(|span| span.within(period)));
        let under_way = self.puts.iter().filter(|put| put.span.touches(period));
        Some(Figures::of(Some(self.rate(&parts)?), under_way))
    }

    fn without_faults(&self, nodes: &Nodes) -> Figures {
        // An older recording does not say for how long its faults lasted.
        let mut calm = if nodes.remarks.is_empty() { self.active.clone() } else { Vec::new() };
        for fault in &nodes.faults {
            let from = fault.span.from.saturating_sub(BEFORE_MS);
            calm = without(&calm, Span { from, to: fault.span.to.saturating_add(AFTER_MS) });
        }

        let is_calm = |put: &&Put| calm.iter().any(|span| span.covers(put.span));
        Figures::of(self.rate(&calm), self.puts.iter().filter(is_calm))
    }

    /// The puts that were acknowledged in these periods, per second.
    fn rate(&self, periods: &[Span]) -> Option<f64> {
        let length: u64 = periods.iter().map(|span| span.length()).sum();
        let acks = self.puts.iter().filter(|put| put.is_acked()).map(|put| put.span.to);
        let within = acks.filter(|at| periods.iter().any(|span| span.from < *at && *at <= span.to));
        (length > 0).then(|| (within.count() as f64 * 1e4 / length as f64).round() / 10.0)
    }
}

/// The parts of `spans` outside of `hole`.
fn without(spans: &[Span], hole: Span) -> Vec<Span> {
    let sides = [Span { from: 0, to: hole.from }, Span { from: hole.to, to: u64::MAX }];
    spans.iter().flat_map(|span| sides.map(|side| span.within(side))).flatten().collect()
}

impl Costs {
    pub(super) fn table(&self) -> Table {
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
