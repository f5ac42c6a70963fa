//! Two runs side by side: their settings, their verdicts, and the figures of each fault.
//!
//! Invariant: every promise and every measured fault of either run appears once. Must not judge.

mod axis;
mod html;

use std::collections::BTreeSet;

use super::Proof;
use super::costs::{Cell, Cost, Figures, HEADINGS, effects};
use super::verdicts::Promise;
use super::wording::duration;
use crate::recording::Ruling;

/// A terminal shows longer values one below the other.
const COLUMN_WIDTH: usize = 28;

/// What two runs have in common, and where they differ.
#[derive(Debug)]
pub struct Comparison {
    /// Both runs over time, in SVG.
    axis: String,
    settings: Section,
    verdicts: Section,
    costs: Vec<Section>,
    footnotes: BTreeSet<&'static str>,
}

#[derive(Debug)]
struct Section {
    title: String,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    name: &'static str,
    /// The name in words, for the page.
    title: &'static str,
    cells: [Cell; 2],
    are_broken: [bool; 2],
}

impl Row {
    fn new(name: &'static str, values: [Option<impl ToString>; 2]) -> Row {
        Row::of_cells(name, values.map(|value| value.map(Cell::of).unwrap_or_default()))
    }

    fn of_cells(name: &'static str, cells: [Cell; 2]) -> Row {
        Row { name, title: name, cells, are_broken: [false; 2] }
    }

    fn differs(&self) -> bool {
        self.cells[0].text != self.cells[1].text
    }
}

impl Comparison {
    /// Compares two runs, whose recordings have these names.
    pub fn new(names: [String; 2], runs: [&Proof; 2]) -> Comparison {
        let rows = figures(runs.map(|run| Some(&run.costs.without_faults)));
        let mut costs = vec![Section { title: "Without faults".to_owned(), rows }];
        let pairs = paired(&runs[0].costs.faults, &runs[1].costs.faults);
        costs.extend(pairs.iter().zip(1..).map(|(pair, number)| fault(number, *pair)));

        Comparison {
            axis: axis::svg(runs, &pairs),
            settings: settings(names, runs),
            verdicts: verdicts(runs),
            costs,
            footnotes: runs.iter().flat_map(|run| run.costs.footnotes()).collect(),
        }
    }

    /// The tables for a terminal. The caller escapes control characters.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for section in [&self.settings, &self.verdicts].into_iter().chain(&self.costs) {
            lines.push(format!("{:<28}{:<COLUMN_WIDTH$}B", section.title.to_uppercase(), "A"));
            for row in &section.rows {
                let name = row.name;
                let [a, b] = row.cells.each_ref().map(|cell| &cell.text);
                if a.chars().count() < COLUMN_WIDTH {
                    lines.push(format!("{name:<28}{a:<COLUMN_WIDTH$}{b}"));
                } else if row.differs() {
                    lines.push(format!("{name:<28}A: {a}"));
                    lines.push(format!("{:<28}B: {b}", ""));
                } else {
                    lines.push(format!("{name:<28}both: {a}"));
                }
            }
            lines.push(String::new());
        }
        lines.extend(self.footnotes.iter().map(ToString::to_string));
        lines
    }
}

fn settings(names: [String; 2], runs: [&Proof; 2]) -> Section {
    let recorders = runs.map(|run| run.head.runs.first());
    let rows = vec![
        Row::new("Recording", names.map(Some)),
        Row::new("Durability", runs.map(|run| run.head.durability.as_ref())),
        Row::new("Zone delay", runs.map(|run| Some(duration(run.head.zone_delay_ms)))),
        Row::new("Nodes", runs.map(|run| Some(run.nodes.zones.len()).filter(|count| *count > 0))),
        Row::new("Version", recorders.map(|recorder| Some(&recorder?.version))),
        Row::new("Seed", runs.map(|run| run.head.seed.as_ref())),
        Row::new("Command", recorders.map(|recorder| Some(&recorder?.command))),
        Row::new("Length", runs.map(|run| Some(duration(run.length)))),
    ];
    Section { title: "Settings".to_owned(), rows }
}

fn verdicts(runs: [&Proof; 2]) -> Section {
    let mut rows = Vec::<Row>::new();
    for promise in runs.iter().flat_map(|run| &run.promises) {
        let name = promise.promise;
        if rows.iter().any(|row| row.name == name) {
            continue;
        }
        let promises = runs.map(|run| run.promises.iter().find(|it| it.promise == name));
        let are_broken = promises.map(|promise| promise.is_some_and(Promise::is_broken));
        let row = Row::new(name, promises.map(|it| it.map(ruling)));
        rows.push(Row { title: promise.name, are_broken, ..row });
    }
    rows.sort_by_key(|row| !row.differs());

    let whole = Row::new("The run", runs.map(|run| Some(&run.verdict)));
    rows.insert(0, Row { are_broken: runs.map(|run| !run.clean), ..whole });
    Section { title: "Verdicts".to_owned(), rows }
}

fn ruling(promise: &Promise) -> String {
    match &promise.damage {
        Some(damage) => format!("BROKEN: {damage}"),
        None if promise.ruling == Ruling::Held => "held".to_owned(),
        None => "not tested".to_owned(),
    }
}

/// Pairs the faults of each kind in their order. Their words may differ, because a scenario aims
/// at whichever node leads.
fn paired<'a>(a: &'a [Cost], b: &'a [Cost]) -> Vec<[Option<&'a Cost>; 2]> {
    let mut unpaired = Vec::from_iter(b);
    let mut pairs = Vec::new();
    for cost in a {
        let partner = unpaired.iter().position(|other| other.label == cost.label);
        pairs.push([Some(cost), partner.map(|place| unpaired.remove(place))]);
    }
    pairs.extend(unpaired.into_iter().map(|cost| [None, Some(cost)]));
    pairs
}

fn fault(number: usize, pair: [Option<&Cost>; 2]) -> Section {
    let time = |cost: &Cost| {
        let length = cost.until_ms.saturating_sub(cost.at_ms);
        format!("at {}, for {}", duration(cost.at_ms), duration(length))
    };
    let mut rows = vec![
        Row::new("What", pair.map(|cost| Some(cost.map_or("not in this run", |it| &it.what)))),
        Row::new("When", pair.map(|cost| cost.map(time))),
    ];

    let [a, b] = pair.map(|cost| cost.map(|it| it.effects.cells()).unwrap_or_default());
    let effects = effects::HEADINGS.into_iter().zip(a.into_iter().zip(b));
    rows.extend(effects.map(|(name, cells)| Row::of_cells(name, cells.into())));

    rows.extend(figures(pair.map(|cost| Some(&cost?.figures))));
    Section { title: format!("Fault {number}"), rows }
}

fn figures(pair: [Option<&Figures>; 2]) -> Vec<Row> {
    let [a, b] = pair.map(|figures| figures.map(Figures::cells).unwrap_or_default());
    let rows = HEADINGS.into_iter().zip(a.into_iter().zip(b));
    rows.map(|(name, cells)| Row::of_cells(name, cells.into())).collect()
}
