//! Draws latency against loss, with one panel for each delay. All panels have the same scales.

use tristream_client::domain::Durability;

use super::Row;

const LEFT: f64 = 48.0;
const PANEL: f64 = 204.0;
const GAP: f64 = 36.0;
const TOP: f64 = 92.0;
const BOTTOM: f64 = 312.0;
/// A circle, a square, a triangle and a diamond, in the order of [`Durability::ALL`].
const SHAPES: [&str; 4] = [
    "m-5 0a5 5 0 1 0 10 0a5 5 0 1 0-10 0",
    "m-4-4h8v8h-8z",
    "m0-5l5 9h-10z",
    "m0-5l5 5l-5 5l-5-5z",
];
const STYLE: &str =
    "text { font: 12px system-ui, sans-serif; fill: #15191c } rect { fill: #fcfcfb }
.title { font-weight: 600 } .middle { text-anchor: middle } .end { text-anchor: end }
path { fill: currentColor; stroke: currentColor } .grid { color: #d9dddf }
.quorum-fsync { color: #2c4fa3 } .quorum-memory { color: #0f8272 }
.leader-fsync { color: #b37a00 } .leader-memory { color: #bd3a0c }";
const TITLE: &str = "Acknowledged records lost by one power loss and one isolated leader";

pub(super) fn svg(rows: &[Row]) -> String {
    let panels =
        Vec::from_iter(rows.chunk_by(|one, other| one.zone_delay_ms == other.zone_delay_ms));
    let width = LEFT + (PANEL + GAP) * panels.len().max(3) as f64;
    let low = rows.iter().map(|it| it.median_ms).fold(1.0, f64::min).max(0.01).log10().floor();
    let high = rows.iter().map(|it| it.p99_ms).fold(10.0, f64::max).log10().ceil();
    let step = rows.iter().map(Row::lost).fold(1, usize::max).div_ceil(4).next_multiple_of(5);
    let y = |lost: usize| BOTTOM - lost as f64 / (4 * step) as f64 * (BOTTOM - TOP);

    let mut marks = text("title", 14.0, 22.0, TITLE);
    for (place, level) in Durability::ALL.into_iter().enumerate() {
        let x = 20.0 + 140.0 * place as f64;
        marks += &(point(level, x, 44.0) + &text("", x + 12.0, 48.0, level.name()));
    }
    let ticks = [0, 1, 2, 3, 4].map(|tick| tick * step);
    marks.extend(ticks.map(|lost| text("end", LEFT - 10.0, y(lost) + 4.0, &lost.to_string())));
    for (place, rows) in panels.into_iter().enumerate() {
        let left = LEFT + (PANEL + GAP) * place as f64;
        let x = |ms: f64| left + (ms.log10() - low) / (high - low) * PANEL;
        let name = format!("zones {} ms apart", rows[0].zone_delay_ms);
        marks += &text("title middle", left + PANEL / 2.0, TOP - 12.0, &name);
        marks.extend(ticks.map(|lost| path("grid", left, y(lost), &format!("h{PANEL}"))));
        for ms in (low as i32..=high as i32).map(|power| 10_f64.powi(power)) {
            marks += &path("grid", x(ms), TOP, &format!("V{BOTTOM}"));
            marks += &text("middle", x(ms), BOTTOM + 20.0, &ms.to_string());
        }
        for row in rows {
            let median = x(row.median_ms);
            let y = y(row.lost());
            marks +=
                &path(row.durability.name(), median, y, &format!("H{:.1}m0-4v8", x(row.p99_ms)));
            marks += &point(row.durability, median, y);
        }
    }
    let axis = "Latency of a put in ms, on a logarithmic scale. A mark is the median, and its line ends at p99.";
    marks += &text("", LEFT, BOTTOM + 44.0, axis);
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} 370" width="{width}" role="img">
<title>{TITLE}, against the latency of a put</title>
<style>{STYLE}</style>
<rect width="100%" height="100%"/>
{marks}</svg>
"#
    )
}

fn point(level: Durability, x: f64, y: f64) -> String {
    let place = Durability::ALL.iter().position(|it| *it == level).unwrap_or_default();
    path(level.name(), x, y, SHAPES[place])
}

fn path(class: &str, x: f64, y: f64, rest: &str) -> String {
    format!("<path class=\"{class}\" d=\"M{x:.1} {y:.1}{rest}\"/>\n")
}

fn text(class: &str, x: f64, y: f64, words: &str) -> String {
    format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{words}</text>\n")
}
