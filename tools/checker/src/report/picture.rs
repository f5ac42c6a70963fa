//! A proof as a small SVG picture for documents: faults, shards with their leaders, acks, times
//! without them, latencies, and the logs around a lost record.
//!
//! Invariants: it has no script and its own background; its marks mean what those of the page do.
//! Must not judge.

mod logs;
mod rows;

use super::calls::Outcome;
use super::latency::{self, Put};
use super::page::escaped;
use super::wording::{cut, duration};
use super::{Proof, Span};

const WIDTH: f64 = 760.0;
/// Where the time axis begins and ends.
const LEFT: f64 = 66.0;
const RIGHT: f64 = WIDTH - 14.0;
/// No usual letter is wider on average.
const LETTER: f64 = 6.8;
const MAP_HEIGHT: f64 = 96.0;
const BARS: usize = 136;
const LATENCY_HEIGHT: f64 = 72.0;
const DOTS_MAX: usize = 1_500;
const STYLE: &str = include_str!("page/picture.css");

struct Picture<'a> {
    proof: &'a Proof,
    marks: Vec<String>,
    /// The top of the next lane.
    y: f64,
}

pub(super) fn svg(proof: &Proof) -> String {
    let mut picture = Picture { proof, marks: Vec::new(), y: 8.0 };
    picture.head();
    // Without faults, the time axis says little about an application.
    if proof.application.is_none() || !proof.nodes.faults.is_empty() {
        picture.nodes();
        picture.shards();
        picture.acks();
        picture.latencies();
        picture.axis();
    }
    picture.details();
    let height = picture.y;
    let title = escaped(&proof.verdict);
    let marks = picture.marks.join("\n");
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" role="img">
<title>{title}</title>
<style>{STYLE}</style>
<pattern id="hatch" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><rect class="soft" width="5" height="1"/></pattern>
<rect class="paper" width="100%" height="100%"/>
{marks}
</svg>
"#
    )
}

/// The rows of keys and the logs alone, as an element for the page; empty if there are none.
pub(super) fn of_details(proof: &Proof) -> String {
    let mut picture = Picture { proof, marks: Vec::new(), y: 0.0 };
    picture.details();
    if picture.marks.is_empty() {
        return String::new();
    }
    format!(r#"<svg viewBox="13 0 {RIGHT} {}">{}</svg>"#, picture.y, picture.marks.join("\n"))
}

impl Picture<'_> {
    fn details(&mut self) {
        let Proof { application, logs, .. } = self.proof;
        application.iter().flat_map(|trial| &trial.pictures).for_each(|rows| self.rows(rows));
        logs.iter().for_each(|logs| self.logs(logs));
    }

    fn head(&mut self) {
        let Proof { verdict, clean, head, .. } = self.proof;
        let turned_down = head.durability.iter().filter(|_| head.turned_down);
        let warning =
            turned_down.map(|level| ("bad", format!("Durability is turned down to {level}.")));
        let lines = verdict.split_inclusive(": ").zip([if *clean { "title" } else { "bad" }, ""]);
        for (class, line) in warning.chain(lines.map(|(line, class)| (class, line.to_owned()))) {
            self.text(class, 14.0, 14.0, &cut(&line, 120));
            self.y += 17.0;
        }
        if let ms @ 1.. = head.zone_delay_ms {
            self.text("soft", 14.0, 14.0, &format!("The zones are {ms} ms apart."));
            self.y += 17.0;
        }
        self.y += 8.0;
    }

    /// A lane for each node that has a fault or was replaced.
    fn nodes(&mut self) {
        let nodes = &self.proof.nodes;
        for zone in &nodes.zones {
            let faults: Vec<_> =
                nodes.faults.iter().filter(|fault| fault.zones.contains(zone)).collect();
            let mut replacements =
                nodes.replacements.iter().filter(|it| it.zone == *zone).peekable();
            if faults.is_empty() && replacements.peek().is_none() {
                continue;
            }
            self.text("", 14.0, 24.0, &cut(zone, 6));
            let mut free = 0.0;
            for fault in faults {
                self.band("fault", fault.span, 14.0, 12.0);
                self.label(&mut free, fault.span.from, 11.0, &fault.label);
            }
            for replacement in replacements {
                self.band("soft", replacement.span, 14.0, 12.0);
                self.label(&mut free, replacement.span.from, 11.0, "copying");
            }
            self.y += 29.0;
        }
        self.y += 5.0;
    }

    fn shards(&mut self) {
        self.text("", 14.0, 16.0, "keys");
        for shard in &self.proof.shards {
            let [top, bottom] = shard.range.map(|share| share * MAP_HEIGHT);
            let height = (bottom - top).max(0.1);
            self.band("well", shard.span, top, height);

            for reign in &shard.reigns {
                let Some(node) = reign.node else {
                    self.band("nobody", reign.span, top, height);
                    continue;
                };
                let (number, home) = &self.proof.nodes.homes[node];
                self.band(&format!("zone{} tint", number % 3), reign.span, top, height);
                self.band(&format!("zone{}", number % 3), reign.span, top, (height / 3.0).min(3.0));

                let zone = &self.proof.nodes.zones[node];
                let left = self.x(reign.span.from) + 4.0;
                let room = self.x(reign.span.to) - left;
                let labels = [
                    format!("{}: {zone}", shard.name),
                    zone.clone(),
                    home.chars().rev().take(1).collect(),
                ];
                let fits = |label: &&String| height >= 17.0 && label.len() as f64 * LETTER <= room;
                if let Some(label) = labels.iter().find(fits) {
                    self.text("", left, top + height / 2.0 + 5.0, label);
                }
            }

            if height >= 5.0 {
                self.band("edge", shard.span, top, height);
            }
        }

        self.y += MAP_HEIGHT + 6.0;
    }

    fn acks(&mut self) {
        let Proof { calls, length, .. } = self.proof;
        let mut bars = [(0, None); BARS];
        for call in calls.producers.iter().flat_map(|producer| &producer.calls) {
            let bar = (call.span.to as f64 / *length as f64 * BARS as f64) as usize;
            let (acked, worst) = &mut bars[bar.min(BARS - 1)];
            *acked += if call.outcome.is_acked() { call.records } else { 0 };
            *worst = Some(call.outcome).max(*worst);
        }

        self.text("", 14.0, 34.0, "acks");
        let most = bars.iter().map(|(acked, _)| *acked).fold(1, u64::max) as f64;
        let width = (RIGHT - LEFT) / BARS as f64;
        let mut free = 0.0;

        for (bar, (acked, worst)) in bars.into_iter().enumerate() {
            let x = LEFT + bar as f64 * width;
            let height = (acked as f64 / most * 24.0).ceil();
            let (class, sign) = match worst {
                Some(Outcome::Accused) => ("bad", "◆"),
                Some(Outcome::Repeated) => ("soft", "▷"),
                Some(Outcome::Unknown) => ("soft", "○"),
                Some(Outcome::Refused) => ("soft", "×"),
                Some(Outcome::Acked) | None => ("soft", ""),
            };

            if acked > 0 {
                self.rect(class, x, 38.0 - height, width - 1.0, height);
            }
            if !sign.is_empty() && x >= free {
                self.text(class, x - 3.0, 11.0, sign);
                free = x + 10.0;
            }
        }

        self.y += 44.0;
        if !calls.shard_gaps.is_empty() {
            self.text("", 14.0, 14.0, "waits");
            let mut free = 0.0;
            for gap in &calls.shard_gaps {
                self.band("ink", gap.span, 2.0, 3.0);
                self.label(&mut free, gap.span.from, 18.0, &duration(gap.span.length()));
            }
            self.y += 26.0;
        }
    }

    fn latencies(&mut self) {
        let puts = latency::thinned(self.proof.latencies.clone(), DOTS_MAX);
        let Some(longest) = puts.iter().map(|Put(_, took, _)| *took).max() else { return };
        let decades = (longest as f64).log10().ceil().max(2.0);
        let top = |ms: u64| (1.0 - (ms.max(1) as f64).log10() / decades) * LATENCY_HEIGHT;
        self.text("", 14.0, 14.0, "latency of each put");
        self.y += 28.0;
        for ms in (0..=decades as u32).map(|power| 10_u64.saturating_pow(power)) {
            self.rect("well", LEFT, top(ms), RIGHT - LEFT, 1.0);
            self.text("soft end", LEFT - 6.0, top(ms) + 4.0, &duration(ms).replace(".0", ""));
        }
        for (acked, class, sign) in [(true, "dot", "h0"), (false, "sign", "m-3-3l6 6m0-6l-6 6")] {
            let alike = puts.iter().filter(|Put(.., is_acked)| *is_acked == acked);
            let mark = |&Put(sent, took, _): &Put| {
                format!("M{:.0} {:.0}{sign}", self.x(sent), self.y + top(took))
            };
            let path: String = alike.map(mark).collect();
            self.marks.push(format!(r#"<path class="{class}" d="{path}"/>"#));
        }
        self.y += LATENCY_HEIGHT + 10.0;
    }

    fn axis(&mut self) {
        let length = self.proof.length;
        let mut round =
            (0..19).flat_map(|power| [1, 2, 5].map(|factor| factor * 10_u64.pow(power)));
        let step = round.find(|step| *step > length / 9).unwrap_or(length);
        self.rect("soft", LEFT, 0.0, RIGHT - LEFT, 0.5);
        let mut free = 0.0;
        for at in (0..=length / step).map(|tick| tick * step) {
            self.rect("soft", self.x(at), 0.0, 0.5, 4.0);
            self.label(&mut free, at, 16.0, &format!("{} s", at as f64 / 1000.0));
        }
        self.y += 26.0;
    }

    fn x(&self, at: u64) -> f64 {
        LEFT + at as f64 / self.proof.length as f64 * (RIGHT - LEFT)
    }

    fn band(&mut self, class: &str, span: Span, top: f64, height: f64) {
        let left = self.x(span.from);
        let right = self.x(span.to);
        self.rect(class, left, top, (right - left).max(0.5), height);
    }

    /// Words at a time, unless they would begin left of `free`, which moves to their end.
    fn label(&mut self, free: &mut f64, at: u64, line: f64, words: &str) {
        let width = words.len() as f64 * LETTER;
        let x = self.x(at).min(WIDTH - width);
        if x >= *free {
            self.text("", x, line, words);
            *free = x + width + 4.0;
        }
    }

    fn rect(&mut self, class: &str, x: f64, top: f64, width: f64, height: f64) {
        let y = self.y + top;
        self.marks.push(format!(r#"<rect class="{class}" x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}"/>"#));
    }

    fn text(&mut self, class: &str, x: f64, line: f64, words: &str) {
        let y = self.y + line;
        let words = escaped(words);
        self.marks.push(format!(r#"<text class="{class}" x="{x:.1}" y="{y:.1}">{words}</text>"#));
    }
}
