//! Draws steps as an SVG picture, with one lane for the controller and one for each shard. Time
//! runs downward.

use crate::action::Step;

const LANE: usize = 68;
const ROW: usize = 26;
const SENTENCE_WIDTH: usize = 620;
const STYLE: &str = ".steps text { font: 13px system-ui, sans-serif; fill: #15191c; stroke: none }
.steps .lane { text-anchor: middle } .steps .bad { fill: #bd3a0c; font-weight: 600 }
.steps .paper { fill: #fcfcfb } .steps .controller { stroke: #59626a } .steps circle { stroke: #fcfcfb; stroke-width: 2 }
.steps .open { stroke: #0f8272; stroke-width: 8 } .steps .sealed { stroke: #9aa5ac; stroke-width: 3 }
.steps .waiting { stroke: #b37a00; stroke-width: 3; stroke-dasharray: 3 3.5 }";

/// The picture of these steps, with the `breach` below them. Neither may contain markup.
pub fn picture(steps: &[Step], breach: &str) -> String {
    let shards = steps.last().map_or(0, |step| step.phases.len());
    let x = |shard: Option<usize>| 44 + LANE * shard.map_or(0, |shard| shard + 1);
    let text = |class: &str, x: usize, y: usize, words: &str| {
        format!(r#"<text class="{class}" x="{x}" y="{}">{words}</text>"#, y + 4)
    };
    let line = |class: &str, path: String| format!(r#"<path class="{class}" d="M{path}"/>"#);

    let left = x(Some(shards)) - 30;
    let bottom = ROW * (steps.len() + 2);
    let width = left + SENTENCE_WIDTH;
    let height = bottom + 2 * ROW;

    let mut parts = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" class="steps" viewBox="0 0 {width} {height}" width="{width}" role="img">"#
        ),
        format!(
            r#"<title>{breach}</title><style>{STYLE}</style><rect class="paper" width="100%" height="100%"/>"#
        ),
        text("lane", x(None), ROW, "controller"),
        text("bad", left, bottom, breach),
    ];
    parts.extend((0..shards).map(|it| text("lane", x(Some(it)), ROW, &format!("shard {it}"))));

    for (number, step) in (1..).zip(steps) {
        let y = ROW * (number + 1);
        let class = if step.is_fault { "bad" } else { "" };
        let lanes = step.phases.iter().enumerate().map(|(shard, phase)| (Some(shard), *phase));
        for (shard, phase) in lanes.chain([(None, "controller")]) {
            parts.push(line(phase, format!("{} {y}v{ROW}", x(shard))));
        }
        parts.push(format!(r#"<circle class="{class}" cx="{}" cy="{y}" r="7"/>"#, x(step.shard)));
        parts.push(text(class, left, y, &format!("{number}. {}", step.sentence)));
    }

    for (x, phase) in [(20, "open"), (110, "sealed"), (210, "waiting")] {
        parts.push(line(phase, format!("{x} {}h24", bottom + ROW)));
        parts.push(text("", x + 32, bottom + ROW, phase));
    }
    parts.join("\n") + "\n</svg>\n"
}
