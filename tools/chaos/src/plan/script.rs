//! A script for a real cluster (docs/reference/scenarios.md).
//!
//! Pure. Invariant: an event that real nodes cannot carry out is refused before the run, and never
//! skipped.

use std::time::Duration;

use anyhow::{Context, ensure};
use tristream_faults::script::{self, Event, Expect, Load};

use crate::cluster::Node;
use crate::plan::fault::Step;
use crate::plan::promises::PROMISES;

/// Faults at fixed times.
#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    pub(crate) seed: Option<u64>,
    /// The cluster recovers between two steps.
    pub(crate) steps: Vec<Step>,
    pub(crate) load: Load,
    pub(crate) expect: Expect,
}

impl Script {
    /// Reads a list of events, or an object that has one in `events`.
    pub fn parse(text: &str) -> anyhow::Result<Script> {
        let json = serde_json::from_str(text).context("it is not valid JSON")?;
        let script::Script { seed, load, expect, events, .. } = script::Script::parse(&json)?;

        let all = PROMISES.map(|(name, _)| name);
        for name in expect.holds.iter().chain(&expect.breaks) {
            ensure!(all.contains(&name.as_str()), "{name:?} is not one of {}", all.join(", "));
            let is_both = expect.holds.contains(name) && expect.breaks.contains(name);
            ensure!(!is_both, "{name} is in both \"holds\" and \"breaks\"");
        }

        let steps = script::steps(events);
        Ok(Script { seed, steps, load, expect })
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.steps.iter().flatten()
    }

    /// Fails unless a run on these nodes can carry out every event, whichever of them leads.
    pub(crate) fn check(&self, nodes: &[Node], may_reshard: bool) -> anyhow::Result<()> {
        for event in self.events() {
            event.check(nodes)?;
            ensure!(
                may_reshard || event.kind().is_some(),
                "chaos reshards only its own stream: run this without --faults-only, or pass \
                 --watch STREAM --allow-reshard"
            );
        }
        Ok(())
    }

    pub(crate) fn has_expectations(&self) -> bool {
        let of_events = self.events().map(|event| &event.expect);
        of_events.chain([&self.expect]).any(|expect| *expect != Expect::default())
    }

    /// How long it takes without the waits for recovery.
    pub(crate) fn length(&self) -> Duration {
        self.steps.iter().filter_map(|step| step.iter().filter_map(end).max()).sum()
    }
}

fn end(event: &Event) -> Option<Duration> {
    event.targets.iter().map(|(_, lasts)| event.at + *lasts).max()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;
    use rand::seq::{IndexedRandom, IteratorRandom};
    use serde_json::{Map, json};
    use tristream_faults::Kind;

    use super::*;
    use crate::plan::fault::tests::nodes;
    use crate::plan::scenarios::SCENARIOS;
    use crate::plan::schedule::Plan;

    fn described(text: &str) -> anyhow::Result<Vec<String>> {
        let script = Script::parse(text)?;
        let nodes = nodes();
        script.check(&nodes, true)?;
        let line = |event: &Event| {
            format!(
                "{:?} {}",
                event.at,
                event.describe(&event.parts(&nodes, "az-c").unwrap(), None)
            )
        };
        Ok(script.events().map(line).collect())
    }

    #[test]
    fn events_are_sorted_and_a_wait_postpones_the_later_ones() {
        let text = r#"{"seed": 6, "events": [
            {"at_ms": 900, "fault": "kill", "node": [2, "leader", 4], "for_ms": 5},
            {"at_ms": 500, "fault": "wait"},
            {"at_ms": 100, "fault": "partition", "node": 0, "peer": 1, "direction": "to",
             "for_ms": 500}]}"#;
        let expected = ["100ms messages from az-a to az-b blocked", "400ms az-c, az-b-2 killed"];
        assert_eq!(described(text).unwrap(), expected);
    }

    #[test]
    fn what_is_printed_is_read_again() {
        let parse = |text: &str| script::Script::parse(&serde_json::from_str(text).unwrap());
        let mut scripts = Vec::from_iter(SCENARIOS.iter().map(|it| parse(it.text).unwrap()));

        let all_kinds =
            Plan::Chosen(Kind::ALL.iter().copied().filter(|it| *it != Kind::FlipBit).collect());
        for (seed, plan) in (0..40).zip([Plan::RandomWithWipes, all_kinds].iter().cycle()) {
            let mut events =
                plan.round(&mut SmallRng::seed_from_u64(seed), &nodes(), false).concat();
            events.extend([Event::split(), Event::merge(), Event::wait()]);
            let load = Load { rate: Some(script::Rate::Max), shards: Some(2), ..Load::default() };
            scripts.push(script::Script { seed: Some(seed), load, events, ..Default::default() });
        }

        for script in scripts {
            assert_eq!(parse(&script.print()).unwrap(), script, "{}", script.print());
        }
    }

    #[test]
    fn every_wait_comes_between_two_faults() {
        for scenario in SCENARIOS {
            let steps = Script::parse(scenario.text).unwrap().steps.len();
            assert_eq!(steps, scenario.text.matches("\"wait\"").count() + 1, "{}", scenario.name);
        }
    }

    #[test]
    fn what_cannot_be_carried_out_is_refused_with_its_cause() {
        for (fields, cause) in [
            (r#""pause", "node": 3"#, "there is no node 3"),
            (r#""pause", "node": 0, "last": 1"#, "event 1: the field \"last\" is unknown"),
            (r#""partition", "node": 1, "peer": 4"#, "within az-b"),
            (r#""gray-link", "node": 1, "peer": 4, "bytes_max": 1400"#, "within az-b"),
            (r#""pause", "node": 0, "expect": {"failed": 0}"#, "unknown field `failed`"),
            (r#""pause", "node": 0, "expect": {"reshards": 1}"#, "the whole script"),
            (r#""process_crash", "node": 0"#, "\"process_crash\" is not a fault"),
            (r#""kill""#, "\"node\" is missing"),
            (r#""kill", "node": 0, "peer": 1"#, "\"peer\" is unknown"),
            (r#""wipe", "node": "all""#, "one node at a time"),
            (r#""slow-disk", "node": 0"#, "requires delay_ms"),
            (r#""clock-jump", "node": 0, "offset_ms": 240001"#, "-240000 and 240000"),
            (r#""throttle", "stream": "orders""#, "\"stream\" is unknown"),
        ] {
            let error = described(&format!(r#"[{{"at_ms": 1, "for_ms": 1, "fault": {fields}}}]"#));
            let error = format!("{:#}", error.unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
        assert!(described(r#"{"version": 3}"#).unwrap_err().to_string().contains("must be 2"));
    }

    #[test]
    fn a_script_of_the_simulation_is_refused_with_the_new_name() {
        let event = json!({"at": 0, "fault": "power_loss", "nodes": [0], "back_after": 200});
        for script in [json!([event]), json!({"seconds": 8, "events": [event]})] {
            let error = Script::parse(&script.to_string()).unwrap_err().to_string();
            assert!(error.contains("\"at\" instead of \"at_ms\""), "{error}");
        }
    }

    #[test]
    fn a_mutated_scenario_is_refused_or_stays_within_the_limits() {
        let values = json!([null, -1, 0, 4, 1.5, u64::MAX, "", "wait", "stop", [], [0, 1, 2], {}]);
        let mut rng = SmallRng::seed_from_u64(1);
        let mut accepted = 0;
        for scenario in SCENARIOS.iter().cycle().take(2_000) {
            let script = Script::parse(scenario.text).unwrap();
            assert!(script.has_expectations());
            assert!(script.length().as_secs() < 60);
            described(scenario.text).unwrap();

            let listed = scenario.listed().unwrap();
            let events = listed["script"]["events"].clone();
            let mut events: Vec<Map<_, _>> = serde_json::from_value(events).unwrap();
            let mut expect: Map<_, _> = serde_json::from_value(listed["expect"].clone()).unwrap();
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
