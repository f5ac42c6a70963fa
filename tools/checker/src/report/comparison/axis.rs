//! Two runs on one time axis: the acknowledged puts per second, and the faults with their numbers.
//!
//! Invariants: it has no text of a recording. Horizontal positions are percentages, so the text
//! keeps its size at any width.

use crate::report::Proof;
use crate::report::costs::Cost;

/// The room for the names of the runs, and for the last label of the axis.
const MARGIN_PERCENT: f64 = 6.0;
const LANE_HEIGHT: f64 = 104.0;
/// The numbers of faults that follow each other closely stand in so many rows above the curve.
const LABEL_ROWS: usize = 3;
const LABEL_HEIGHT: f64 = 12.0;
/// The width of a number and the gap after it, on a phone.
const LABEL_PERCENT: f64 = 5.5;
const HEADROOM: f64 = 48.0;
const AXIS_HEIGHT: f64 = 24.0;
const TICKS_MAX: u64 = 7;
const TICK_SECONDS: [u64; 10] = [1, 2, 5, 10, 30, 60, 300, 600, 1_800, 7_200];

/// Both runs have the same scales.
struct Scale {
    length_ms: u64,
    highest_rate: f64,
}

impl Scale {
    fn x(&self, at_ms: u64) -> f64 {
        MARGIN_PERCENT + at_ms as f64 / self.length_ms as f64 * (100.0 - 2.0 * MARGIN_PERCENT)
    }

    fn y(&self, rate: f64) -> f64 {
        LANE_HEIGHT - rate / self.highest_rate * (LANE_HEIGHT - HEADROOM)
    }
}

/// `pairs` are the faults of both runs, in the order of their numbers.
pub(super) fn svg(runs: [&Proof; 2], pairs: &[[Option<&Cost>; 2]]) -> String {
    let steps = runs.iter().flat_map(|run| &run.steps);
    let highest_rate = steps.filter_map(|step| step.figures.acked_per_second).fold(1.0, f64::max);
    let scale = Scale { length_ms: runs[0].length.max(runs[1].length), highest_rate };

    let mut lanes = String::new();
    for (side, name) in ["A", "B"].into_iter().enumerate() {
        let faults = (1..).zip(pairs).filter_map(|(number, pair)| Some((number, pair[side]?)));
        let faults = numbered_boxes(faults.collect(), &scale);
        let curve = curve(runs[side], &scale);
        let top = side as f64 * LANE_HEIGHT;
        lanes += &format!(
            "<g class=\"run-{name}\" transform=\"translate(0 {top})\">{faults}{curve}\
             <text x=\"0\" y=\"70\">{name}</text></g>\n"
        );
    }

    let height = 2.0 * LANE_HEIGHT + AXIS_HEIGHT;
    format!(
        "<figure id=\"axis\"><svg height=\"{height}\" role=\"img\" \
         aria-label=\"Both runs over time\">{lanes}{}</svg><figcaption class=\"soft\">\
         Acked puts per second, from 0 to {highest_rate:.0}. The numbered boxes are the faults.\
         </figcaption></figure>\n",
        ticks(&scale)
    )
}

/// A number for which no row has room is left to the tooltip of its box.
fn numbered_boxes(mut faults: Vec<(usize, &Cost)>, scale: &Scale) -> String {
    faults.sort_by_key(|(_, cost)| cost.at_ms);
    let height = LANE_HEIGHT - 6.0;
    let mut free_from = [0.0; LABEL_ROWS];

    let mut svg = String::new();
    for (number, cost) in faults {
        let x = scale.x(cost.at_ms);
        let width = (scale.x(cost.until_ms) - x).max(0.1);
        svg += &format!(
            "<rect x=\"{x:.2}%\" y=\"6\" width=\"{width:.2}%\" height=\"{height}\">\
             <title>Fault {number}</title></rect>"
        );

        let Some(row) = free_from.iter().position(|free| *free <= x) else { continue };
        free_from[row] = x + LABEL_PERCENT;
        let y = 18.0 + row as f64 * LABEL_HEIGHT;
        svg += &format!("<text x=\"{x:.2}%\" dx=\"1\" y=\"{y}\">{number}</text>");
    }
    svg
}

fn curve(run: &Proof, scale: &Scale) -> String {
    let mut points = String::new();
    for step in &run.steps {
        let y = scale.y(step.figures.acked_per_second.unwrap_or_default());
        for at_ms in [step.span.from, step.span.to.min(run.length)] {
            points += &format!("{:.2},{y:.1} ", scale.x(at_ms));
        }
    }
    format!(
        "<svg height=\"{LANE_HEIGHT}\" viewBox=\"0 0 100 {LANE_HEIGHT}\" \
         preserveAspectRatio=\"none\"><polyline points=\"{points}\"/></svg>"
    )
}

fn ticks(scale: &Scale) -> String {
    let seconds = scale.length_ms / 1_000;
    let step = TICK_SECONDS.into_iter().find(|step| seconds / step <= TICKS_MAX);
    let step = step.unwrap_or(seconds);

    let bottom = 2.0 * LANE_HEIGHT;
    let tick = |second: u64| {
        let x = scale.x(second * 1_000);
        format!(
            "<line x1=\"{x:.2}%\" x2=\"{x:.2}%\" y2=\"{bottom}\"/>\
             <text x=\"{x:.2}%\" y=\"{bottom}\" dy=\"17\" text-anchor=\"middle\">{second} s</text>"
        )
    };
    (0..=seconds / step).map(|number| tick(number * step)).collect()
}
