//! Draws latency against throughput as an SVG, in colors that are legible on light and dark pages.
//! Pure.

use super::Row;

const LEFT: f64 = 60.0;
const RIGHT: f64 = 690.0;
const TOP: f64 = 44.0;
const BOTTOM: f64 = 350.0;
const HEAD: &str = r##"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="400" viewBox="0 0 720 400" role="img"
font-family="sans-serif" font-size="13" text-anchor="middle" fill="#767d86">
<title>Median latency against throughput, on logarithmic axes</title>
<text x="375" y="392">Records per second (labels show the number of concurrent calls)</text>
<text transform="translate(16 197) rotate(-90)">Median latency (ms)</text>"##;

/// Draws the first binary and NATS from the rows of [`super::chart_loads`].
pub fn chart(rows: &[Row]) -> String {
    let x = Axis::around(rows.iter().map(|row| row.median.records_per_second), LEFT, RIGHT);
    let y = Axis::around(rows.iter().map(|row| row.median.p50_ms), BOTTOM, TOP);
    let mut svg = vec![HEAD.to_owned()];

    let mut grid = String::new();
    for &tick in &x.ticks {
        let at = x.place(tick);
        grid += &format!("M{at} {TOP}V{BOTTOM}");
        svg.push(format!(r#"<text x="{at}" y="{BOTTOM}" dy="18">{tick}</text>"#));
    }
    for &tick in &y.ticks {
        let at = y.place(tick);
        grid += &format!("M{LEFT} {at}H{RIGHT}");
        svg.push(format!(
            r#"<text x="{LEFT}" y="{at}" dx="-7" dy="4" text-anchor="end">{tick}</text>"#
        ));
    }
    svg.push(format!(r#"<path d="{grid}" stroke="gray" opacity=".25"/>"#));

    let series = [
        ("Tristream, PutRecord", (Some(0), true), "#2f7de1", "none", 70),
        ("Tristream, native client", (Some(0), false), "#1a9560", "9 3", 290),
        ("NATS JetStream", (None, false), "#cf6412", "2 3", 520),
    ];
    for (name, source, color, dashes, legend) in series {
        svg.push(format!(r#"<g fill="{color}"><text x="{legend}" dx="40" y="22" text-anchor="start">{name}</text>"#));
        let mut points = String::new();
        for row in rows.iter().filter(|row| (row.binary, row.load.http) == source) {
            let x = x.place(row.median.records_per_second);
            let y = y.place(row.median.p50_ms);
            points += &format!(" {x},{y}");
            svg.push(format!(
                r#"<circle cx="{x}" cy="{y}" r="3.5"/><text x="{x}" y="{y}" dx="-4" dy="-6" text-anchor="end" font-size="11">{}</text>"#,
                row.load.calls
            ));
        }
        svg.push(format!(
            r#"<path d="M{legend} 18h33M{points}" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/></g>"#
        ));
    }

    svg.join("\n") + "\n</svg>\n"
}

/// A logarithmic axis with ticks at 1, 2 and 5 times the powers of ten.
struct Axis {
    ticks: Vec<f64>,
    from: f64,
    to: f64,
}

impl Axis {
    fn around(values: impl Iterator<Item = f64> + Clone, from: f64, to: f64) -> Axis {
        let ticks = (0..12).flat_map(|power| [1, 2, 5].map(|step| step * 10_u64.pow(power)));
        let ticks: Vec<f64> = ticks.map(|thousandths| thousandths as f64 / 1e3).collect();
        let first = ticks.iter().rposition(|tick| values.clone().all(|value| *tick < value));
        let last = ticks.iter().position(|tick| values.clone().all(|value| *tick > value));
        let range = first.zip(last).and_then(|(first, last)| ticks.get(first..=last));
        Axis { ticks: range.unwrap_or(&ticks).to_vec(), from, to }
    }

    fn place(&self, value: f64) -> f64 {
        let low = self.ticks[0];
        let high = self.ticks[self.ticks.len() - 1];
        (self.from + (self.to - self.from) * (value / low).log(high / low)).round()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_encloses_its_values_and_is_logarithmic() {
        let axis = Axis::around([12.0, 0.3].into_iter(), 300.0, 100.0);
        assert_eq!(axis.ticks, [0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0]);
        assert_eq!([0.2, 2.0, 20.0].map(|value| axis.place(value)), [300.0, 200.0, 100.0]);
    }
}
