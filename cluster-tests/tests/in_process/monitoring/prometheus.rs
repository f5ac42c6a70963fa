//! Scrapes real nodes, and lets `promtool` evaluate the alert rules on the samples.
//!
//! Rules wait for minutes, and tests cannot. Each scrape therefore counts as one minute, and the
//! last minute is repeated: gauges keep their values, and counters keep rising as they did. Must
//! not know what causes an alert.

#![allow(clippy::print_stdout)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::Instant;
use tristream_base::clock::{Clock, SystemClock};
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::PATIENCE;
use tristream_cluster_tests::clusters::processes::ZONES;
use tristream_cluster_tests::command;

use super::{AGENT_ALERTS, ALERTS};

/// How often the last minute is repeated. No rule waits longer.
const REPEATED_MINUTES: usize = 20;
const PAUSE: Duration = Duration::from_millis(250);

/// The value of each series, by its name and labels.
type Scrape = BTreeMap<String, f64>;

/// The page `/metrics` of a node.
pub(super) async fn page(address: &str) -> anyhow::Result<String> {
    let response = raw_http::get(address, "/metrics", PATIENCE).await?;
    ensure!(response.status == 200, "{address}/metrics returns {}", response.status);
    Ok(str::from_utf8(&response.body)?.to_owned())
}

/// What an alert rule is expected to do.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected<'a> {
    /// The alert of this name fires exactly once, with these label matchers.
    Fires(&'a str, &'a str),
    /// No alert whose name matches this regular expression is pending or firing.
    Silent(&'a str),
}

/// The samples of one job. Its instances are named after their zones.
pub(super) struct Prometheus {
    targets: Vec<String>,
    scrapes: Vec<Scrape>,
    /// How long after the scrapes the rules are evaluated, for those that compare a timestamp with
    /// `time()`.
    pub(super) later: Duration,
    /// A gauge that keeps rising like a counter while the condition lasts.
    pub(super) rising: Option<&'static str>,
}

impl Prometheus {
    pub(super) fn new(targets: Vec<String>) -> Prometheus {
        Prometheus { targets, scrapes: Vec::new(), later: Duration::ZERO, rising: None }
    }

    /// Adds one minute to the samples.
    pub(super) async fn scrape(&mut self) -> anyhow::Result<()> {
        let mut scrape = Scrape::new();
        for (seat, target) in self.targets.iter().enumerate() {
            let name = ZONES.get(seat).copied().unwrap_or(target);
            let own = format!(r#"job="tristream",instance="{name}""#);
            let page = page(target).await;
            scrape.insert(format!("up{{{own}}}"), f64::from(page.is_ok()));
            for line in page.unwrap_or_default().lines().filter(|line| !line.starts_with('#')) {
                let (series, value) = line.rsplit_once(' ').context("a sample without a value")?;
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                if ALERTS.contains(name) {
                    scrape.insert(format!("{name}{{{own},{labels}"), value.parse()?);
                }
            }
        }
        self.scrapes.push(scrape);
        Ok(())
    }

    /// Does `work` between two scrapes, again and again, until the rules behave as `expected`.
    pub(super) async fn during(
        &mut self,
        mut work: impl AsyncFnMut() -> anyhow::Result<()>,
        expected: &[Expected<'_>],
    ) -> anyhow::Result<()> {
        let until = Instant::now() + PATIENCE;
        loop {
            self.scrapes.clear();
            self.scrape().await?;
            work().await?;
            self.scrape().await?;
            match self.evaluate(expected).await {
                Err(_) if Instant::now() < until => tokio::time::sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    /// Waits until the rules behave as `expected`, without any load.
    pub(super) async fn wait(&mut self, expected: &[Expected<'_>]) -> anyhow::Result<()> {
        self.during(async || Ok(()), expected).await
    }

    /// Evaluates the rules on the scrapes so far, which must be at least two.
    pub(super) async fn evaluate(&self, expected: &[Expected<'_>]) -> anyhow::Result<()> {
        Self::evaluate_at(self.scrapes.len() - 1 + REPEATED_MINUTES, &self.series(), expected).await
    }

    /// Evaluates the rules at this minute, on series in the notation of `promtool`.
    pub(super) async fn evaluate_at(
        minute: usize,
        series: &[Value],
        expected: &[Expected<'_>],
    ) -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let time = format!("{minute}m");
        let count = |selector: String, count: u32| {
            let expr = format!("count(ALERTS{{{selector}}}) or vector(0)");
            json!({ "expr": expr, "eval_time": time, "exp_samples": [{ "value": count }] })
        };
        let checks = expected.iter().flat_map(|expected| match expected {
            Expected::Fires(name, labels) => {
                let firing = format!(r#"alertname="{name}",alertstate="firing""#);
                vec![count(format!("{firing},{labels}"), 1), count(firing, 1)]
            }
            Expected::Silent(names) => {
                let expr = format!(r#"ALERTS{{alertname=~"{names}"}}"#);
                vec![json!({ "expr": expr, "eval_time": time, "exp_samples": [] })]
            }
        });

        let test = json!({
            "interval": "1m",
            "input_series": series,
            "promql_expr_test": checks.collect::<Vec<_>>(),
        });
        // JSON is also YAML.
        let tests = json!({ "rule_files": ["alerts.yml", "agent-alerts.yml"], "tests": [test] });
        std::fs::write(directory.path().join("alerts.yml"), ALERTS)?;
        std::fs::write(directory.path().join("agent-alerts.yml"), AGENT_ALERTS)?;
        std::fs::write(directory.path().join("tests.yml"), tests.to_string())?;

        let mut promtool = Command::new("promtool");
        promtool.args(["test", "rules", "tests.yml"]).current_dir(directory.path());
        let output = command::output(&mut promtool, PATIENCE).await?;
        let said = [output.stdout, output.stderr].concat();
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&said));
        Ok(())
    }

    /// All series in the notation of `promtool`, with the last minute repeated.
    pub(super) fn series(&self) -> Vec<Value> {
        // The clock of `promtool` starts at 0.
        let epoch = SystemClock.now().0 as f64 / 1e3 + self.later.as_secs_f64();
        let all: BTreeSet<&String> = self.scrapes.iter().flat_map(Scrape::keys).collect();
        let one = |series: &String| {
            let has_suffix = |suffix: &str| series.contains(&format!("{suffix}{{"));
            let offset = if has_suffix("_timestamp_seconds") { epoch } else { 0.0 };
            let value = |scrape: &Scrape| Some(scrape.get(series)? - offset);
            let mut values: Vec<Option<f64>> = self.scrapes.iter().map(value).collect();
            let rises = ["_total", "_bucket"].into_iter().chain(self.rising).any(has_suffix);
            let (last, rise) = match values[..] {
                [.., Some(before), Some(last)] if rises => (Some(last), (last - before).max(0.0)),
                _ => (values.last().copied().flatten(), 0.0),
            };
            values.extend((1..=REPEATED_MINUTES).map(|minute| Some(last? + rise * minute as f64)));
            let word = |value: Option<f64>| value.map_or("stale".to_owned(), |it| it.to_string());
            let values: Vec<String> = values.into_iter().map(word).collect();
            json!({ "series": series, "values": values.join(" ") })
        };
        all.into_iter().map(one).collect()
    }
}
