//! Reads the simulation's script format for a real cluster (docs/guides/chaos.md).
//!
//! Pure. Invariant: an event that real nodes cannot carry out is refused before the run, and never
//! skipped.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value};

use crate::cluster::Node;
use crate::plan::expect::Expect;
use crate::plan::fault::{Fault, Kind, Step, Target};

const EVENTS_MAX: usize = 1_000;
const AT_MS: RangeInclusive<u64> = 0..=3_600_000;
const LASTS_MS: RangeInclusive<u64> = 0..=300_000;
/// A shorter fault could end before it is observed, so it is extended.
const LASTS_MS_MIN: u64 = 200;
const DELAY_MS: RangeInclusive<u64> = 1..=10_000;
/// Settings that describe the simulated cluster and its clients.
const IGNORED: [&str; 8] =
    ["plant", "breaks", "seeds", "seconds", "retention_seconds", "nodes", "older", "workloads"];
const EVENTS: &str = "process_crash, stop, pause, power_loss, power_loss_everywhere, isolate, \
    one_way, bridge, delay, slow_zone, loss, narrow_link, gray_link, slow_sync, stalled_sync, \
    stalled_disk, nearly_full_disk, rot, lost_disk, archive_outage, split and wait";

/// Faults at fixed times.
#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    pub(crate) seed: Option<u64>,
    /// The cluster recovers between two steps.
    pub(crate) steps: Vec<Step>,
    pub(crate) expect: Expect,
}

impl Script {
    /// Reads a list of events, or an object that has one in `events`.
    pub fn parse(text: &str) -> anyhow::Result<Script> {
        let (events, seed, expect) =
            match serde_json::from_str(text).context("it is not valid JSON")? {
                Value::Object(mut settings) => {
                    settings.retain(|name, value| !IGNORED.contains(&&**name) && !value.is_null());
                    let mut fields = Fields(settings);
                    let seed = fields.has("seed").then(|| fields.number("seed", 0..=u64::MAX));
                    let events = fields.take("events")?;
                    let expect = fields.expect(false)?;
                    fields.finish()?;
                    (events, seed.transpose()?, expect)
                }
                events => (events, None, Expect::default()),
            };

        let Value::Array(events) = events else { bail!("the events must be a list") };
        ensure!(events.len() <= EVENTS_MAX, "a script has at most {EVENTS_MAX} events");
        let read = |(number, it)| event(it).with_context(|| format!("event {number}"));
        let mut events = (1..).zip(events).map(read).collect::<anyhow::Result<Vec<_>>>()?;
        events.sort_by_key(|(at, _)| *at);

        let mut steps = Vec::new();
        let mut step = Step::new();
        let mut begun = Duration::ZERO;
        for (at, fault) in events {
            match fault {
                Some(fault) => step.push(Fault { at: at - begun, ..fault }),
                None => {
                    steps.push(std::mem::take(&mut step));
                    begun = at;
                }
            }
        }

        steps.push(step);
        steps.retain(|step| !step.is_empty());
        ensure!(!steps.is_empty(), "it has no faults");
        Ok(Script { seed, steps, expect })
    }

    /// Fails unless a run on these nodes can carry out every event, whichever of them leads.
    pub(crate) fn check(&self, nodes: &[Node], has_stream: bool) -> anyhow::Result<()> {
        for fault in self.steps.iter().flatten() {
            nodes.iter().try_for_each(|leader| fault.parts(nodes, &leader.name).map(drop))?;
            ensure!(
                has_stream || !matches!(fault.kind, Kind::Split | Kind::FlipBit),
                "chaos splits and corrupts only its own stream: run this without --faults-only"
            );
        }
        Ok(())
    }

    pub(crate) fn has_expectations(&self) -> bool {
        let of_events = self.steps.iter().flatten().map(|fault| &fault.expect);
        of_events.chain([&self.expect]).any(|expect| *expect != Expect::default())
    }

    pub(crate) fn needs_power_loss(&self) -> bool {
        self.steps.iter().flatten().any(|fault| fault.kind == Kind::PowerLoss)
    }

    /// Whether it has a fault that small records would not notice.
    pub(crate) fn needs_large_records(&self) -> bool {
        self.steps.iter().flatten().any(|it| matches!(it.kind, Kind::NarrowLink | Kind::GrayLink))
    }

    pub(crate) fn needs_archive(&self) -> bool {
        self.steps.iter().flatten().any(|fault| fault.kind == Kind::ArchiveOutage)
    }

    /// How long it takes without the waits for recovery.
    pub(crate) fn length(&self) -> Duration {
        let end = |fault: &Fault| fault.targets.iter().map(|(_, lasts)| fault.at + *lasts).max();
        self.steps.iter().filter_map(|step| step.iter().filter_map(end).max()).sum()
    }
}

/// The time of an event, and its fault unless it is a wait.
fn event(event: Value) -> anyhow::Result<(Duration, Option<Fault>)> {
    let Value::Object(fields) = event else { bail!("it must be an object") };
    let mut fields = Fields(fields);
    let at = Duration::from_millis(fields.number("at", AT_MS)?);
    let name = fields.take("fault")?;
    let fault = if name == "wait" {
        ensure!(fields.take("until")? == "whole", "\"until\" must be \"whole\"");
        None
    } else {
        Some(Fault { expect: fields.expect(true)?, ..fault(&name, &mut fields)? })
    };
    fields.finish()?;
    Ok((at, fault))
}

fn fault(name: &Value, fields: &mut Fields) -> anyhow::Result<Fault> {
    Ok(match name.as_str().unwrap_or_default() {
        "process_crash" => fields.fault(Kind::Kill, "node", "back_after")?,
        "stop" => fields.fault(Kind::Terminate, "node", "back_after")?,
        "lost_disk" => fields.fault(Kind::Wipe, "node", "back_after")?,
        "power_loss" => {
            let kind = fields.power_loss()?;
            fields.fault(kind, "nodes", "back_after")?
        }
        "power_loss_everywhere" => {
            let times = fields.take("back_after")?;
            let times = times.as_array().filter(|times| times.len() == 3);
            let times = times.context("\"back_after\" must list one time for each zone")?;
            let zone = |(zone, time)| Ok((Target::Zone(zone), lasts("back_after", time)?));
            let targets = times.iter().enumerate().map(zone);
            Fault::new(fields.power_loss()?, targets.collect::<anyhow::Result<_>>()?)
        }
        "pause" => fields.lasting(Kind::Pause)?,
        "isolate" => {
            let clients = fields.0.remove("clients");
            ensure!(clients.is_none_or(|it| it == false), "only the simulation cuts off clients");
            fields.lasting(Kind::Isolate)?
        }
        "one_way" if !fields.has("from") => {
            Fault { is_inbound: true, ..fields.fault(Kind::OneWay, "to", "lasts")? }
        }
        "one_way" => {
            let peer = fields.0.remove("to").as_ref().map(target).transpose()?;
            Fault { peer, ..fields.fault(Kind::OneWay, "from", "lasts")? }
        }
        "bridge" => {
            let peer = Some(target(&fields.take("b")?)?);
            Fault { peer, ..fields.fault(Kind::Bridge, "a", "lasts")? }
        }
        name @ ("delay" | "slow_sync") => {
            let kind = if name == "delay" { Kind::Delay } else { Kind::SlowDisk };
            Fault { delay_ms: (0, fields.number("up_to", DELAY_MS)?), ..fields.lasting(kind)? }
        }
        "slow_zone" => {
            let least = fields.number("at_least", DELAY_MS)?;
            Fault { delay_ms: (least, least), ..fields.lasting(Kind::Delay)? }
        }
        "loss" => {
            Fault { permille: fields.number("permille", 1..=1_000)?, ..fields.lasting(Kind::Loss)? }
        }
        "narrow_link" => fields.link(Kind::NarrowLink, "kbits", 1..=10_000_000)?,
        "gray_link" => fields.link(Kind::GrayLink, "bytes_max", 1..=16_000)?,
        "stalled_sync" | "stalled_disk" => fields.lasting(Kind::StalledDisk)?,
        "nearly_full_disk" => fields.lasting(Kind::FullDisk)?,
        "rot" => {
            ensure!(fields.0.remove("bits").is_none_or(|it| it == 1), "\"bits\" must be 1");
            Fault::new(Kind::FlipBit, vec![(target(&fields.take("node")?)?, Duration::ZERO)])
        }
        "archive_outage" => Fault::archive_outage(lasts("lasts", &fields.take("lasts")?)?),
        "split" => Fault::new(Kind::Split, vec![(Target::Leader, Duration::ZERO)]),
        _ => bail!("a real cluster does not support {name}; it supports {EVENTS}"),
    })
}

/// The fields of an object that have not been read yet.
struct Fields(Map<String, Value>);

impl Fields {
    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn take(&mut self, name: &str) -> anyhow::Result<Value> {
        self.0.remove(name).with_context(|| format!("{name:?} is missing"))
    }

    fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> anyhow::Result<u64> {
        number(name, &self.take(name)?, range)
    }

    fn expect(&mut self, is_of_event: bool) -> anyhow::Result<Expect> {
        let expect = self.0.remove("expect").map(|it| Expect::parse(it, is_of_event));
        Ok(expect.transpose().context("\"expect\"")?.unwrap_or_default())
    }

    fn power_loss(&mut self) -> anyhow::Result<Kind> {
        match self.0.remove("drop_unsynced") {
            Some(Value::Bool(true)) => Ok(Kind::PowerLoss),
            Some(Value::Bool(false)) | None => Ok(Kind::Kill),
            Some(_) => bail!("\"drop_unsynced\" must be true or false"),
        }
    }

    fn link(
        &mut self,
        kind: Kind,
        limit: &str,
        range: RangeInclusive<u64>,
    ) -> anyhow::Result<Fault> {
        let peer = self.0.remove("peer").filter(|it| !it.is_null());
        let peer = peer.as_ref().map(target).transpose()?;
        Ok(Fault { peer, limit: self.number(limit, range)?, ..self.lasting(kind)? })
    }

    fn lasting(&mut self, kind: Kind) -> anyhow::Result<Fault> {
        self.fault(kind, "node", "lasts")
    }

    fn fault(&mut self, kind: Kind, who: &str, time: &str) -> anyhow::Result<Fault> {
        let lasts = lasts(time, &self.take(time)?)?;
        let nodes = match self.take(who)? {
            Value::Array(nodes) if who == "nodes" && !nodes.is_empty() => nodes,
            node => vec![node],
        };
        let targets = nodes.iter().map(|node| Ok((target(node)?, lasts)));
        Ok(Fault::new(kind, targets.collect::<anyhow::Result<_>>()?))
    }

    fn finish(self) -> anyhow::Result<()> {
        self.0.keys().next().map_or(Ok(()), |name| bail!("the field {name:?} is unknown"))
    }
}

fn number(name: &str, value: &Value, range: RangeInclusive<u64>) -> anyhow::Result<u64> {
    value.as_u64().filter(|number| range.contains(number)).with_context(|| {
        format!("{name:?} must be a whole number from {} to {}", range.start(), range.end())
    })
}

fn lasts(name: &str, value: &Value) -> anyhow::Result<Duration> {
    Ok(Duration::from_millis(number(name, value, LASTS_MS)?.max(LASTS_MS_MIN)))
}

fn target(value: &Value) -> anyhow::Result<Target> {
    Ok(match (value.as_str(), value.as_u64()) {
        (Some("leader"), _) => Target::Leader,
        (Some("leader_zone"), _) => Target::LeaderZone,
        (Some(name), _) => Target::Name(name.to_owned()),
        (_, Some(number)) => Target::Number(number.try_into()?),
        _ => bail!("{value} is not a node: use a number, a name, \"leader\" or \"leader_zone\""),
    })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;
    use rand::seq::{IndexedRandom, IteratorRandom};
    use serde_json::json;

    use super::*;
    use crate::plan::fault::tests::nodes;
    use crate::plan::scenarios::SCENARIOS;

    fn described(text: &str) -> anyhow::Result<Vec<String>> {
        let script = Script::parse(text)?;
        let nodes = nodes();
        script.check(&nodes, true)?;
        let line = |fault: &Fault| {
            format!("{:?} {}", fault.at, fault.describe(&fault.parts(&nodes, "az-c").unwrap()))
        };
        Ok(script.steps.iter().flatten().map(line).collect())
    }

    #[test]
    fn events_are_sorted_and_a_wait_postpones_the_later_ones() {
        let text = r#"{"seed": 6, "seconds": 8, "events": [
            {"at": 900, "fault": "power_loss", "nodes": [2, "leader", 4], "back_after": 5},
            {"at": 500, "fault": "wait", "until": "whole"},
            {"at": 100, "fault": "one_way", "from": 0, "to": 1, "lasts": 500}]}"#;
        let expected = ["100ms messages from az-a to az-b blocked", "400ms az-c, az-b-2 killed"];
        assert_eq!(described(text).unwrap(), expected);
    }

    #[test]
    fn every_wait_comes_between_two_faults() {
        for scenario in SCENARIOS {
            let steps = Script::parse(&scenario.text()).unwrap().steps.len();
            assert_eq!(steps, scenario.script.matches("\"wait\"").count() + 1, "{}", scenario.name);
        }
    }

    #[test]
    fn what_cannot_be_carried_out_is_refused_with_its_cause() {
        for (fields, cause) in [
            (r#""clock_jump", "node": 0"#, "event 1: a real cluster does not support"),
            (r#""pause", "node": 3"#, "there is no node 3"),
            (r#""pause", "node": 0, "last": 1"#, "\"last\" is unknown"),
            (r#""isolate", "node": 0, "clients": true"#, "cuts off clients"),
            (r#""bridge", "a": 1, "b": 4"#, "within az-b"),
            (r#""loss", "node": 0, "permille": 1001"#, "from 1 to 1000"),
            (r#""narrow_link", "node": 0, "peer": null, "kbits": 0"#, "from 1 to 10000000"),
            (r#""gray_link", "node": 1, "peer": 4, "bytes_max": 1400"#, "within az-b"),
            (r#""pause", "node": 0, "expect": {"failed": 0}"#, "unknown field `failed`"),
            (r#""pause", "node": 0, "expect": {"reshards": 1}"#, "the whole script"),
        ] {
            let error = described(&format!(r#"[{{"at": 1, "lasts": 1, "fault": {fields}}}]"#));
            let error = format!("{:#}", error.unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_mutated_scenario_is_refused_or_stays_within_the_limits() {
        let values = json!([null, -1, 0, 4, 1.5, u64::MAX, "", "wait", "stop", [], [0, 1, 2], {}]);
        let mut rng = SmallRng::seed_from_u64(1);
        let mut accepted = 0;
        for scenario in SCENARIOS.iter().cycle().take(2_000) {
            let script = Script::parse(&scenario.text()).unwrap();
            assert!(script.has_expectations());
            assert!(script.length().as_secs() < 60);
            described(scenario.script).unwrap();
            let mut events: Vec<Map<_, _>> = serde_json::from_str(scenario.script).unwrap();
            let mut expect: Map<_, _> = serde_json::from_str(scenario.expect).unwrap();
            let field = events
                .iter_mut()
                .chain([&mut expect])
                .flat_map(Map::values_mut)
                .choose(&mut rng)
                .unwrap();
            field.clone_from(values.as_array().unwrap().choose(&mut rng).unwrap());
            let text = json!({"events": events, "expect": expect}).to_string();
            if described(&text).is_ok() {
                assert!(Script::parse(&text).unwrap().length().as_secs() < 60, "{text}");
                accepted += 1;
            }
        }
        assert!((100..1_000).contains(&accepted), "{accepted}");
    }
}
