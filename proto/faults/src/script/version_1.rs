//! Translates the events of a script without a version, as a real cluster understands them.
//!
//! Invariant: this form is released, so it keeps its meaning, and gets no further faults.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::event::{Event, Target};
use super::fields::{Fields, lasts, target};
use crate::{Direction, Fault, Kind};

const DELAY_MS: RangeInclusive<u64> = 1..=10_000;
/// Settings that describe the simulated cluster and its clients.
const IGNORED: [&str; 8] =
    ["plant", "breaks", "seeds", "seconds", "retention_seconds", "nodes", "older", "workloads"];
const EVENTS: &str = "process_crash, stop, pause, power_loss, power_loss_everywhere, isolate, \
    one_way, bridge, delay, slow_zone, loss, narrow_link, gray_link, slow_sync, stalled_sync, \
    stalled_disk, nearly_full_disk, rot, lost_disk, archive_outage, split and wait";

pub(super) fn drop_ignored_settings(settings: &mut Fields) {
    settings.0.retain(|name, value| !IGNORED.contains(&name.as_str()) && !value.is_null());
}

pub(super) fn warning(event: &Value) -> Option<&'static str> {
    let is_power_loss = event["fault"].as_str()?.starts_with("power_loss");
    let only_kills = is_power_loss && event["drop_unsynced"] != true;
    only_kills.then_some(
        "this power loss only kills, and so tests no sync: add \"drop_unsynced\": true, or write \
         the script in version 2",
    )
}

pub(super) fn event(json: Value) -> anyhow::Result<Event> {
    let mut fields = Fields::of(json)?;
    let at = fields.at("at")?;
    let name = fields.take("fault")?;

    let event = if name == "wait" {
        ensure!(fields.take("until")? == "whole", "\"until\" must be \"whole\"");
        Event::wait()
    } else {
        Event { expect: fields.expect_of_event()?, ..translate(&name, &mut fields)? }
    };
    fields.finish()?;
    Ok(Event { at, ..event })
}

fn translate(name: &Value, fields: &mut Fields) -> anyhow::Result<Event> {
    let one_way = |direction| Fault { direction: Some(direction), ..Fault::new(Kind::Partition) };

    Ok(match name.as_str().unwrap_or_default() {
        "process_crash" => fields.event(Fault::new(Kind::Kill), "node", "back_after")?,
        "stop" => fields.event(Fault::new(Kind::Stop), "node", "back_after")?,
        "lost_disk" => fields.event(Fault::new(Kind::Wipe), "node", "back_after")?,
        "power_loss" => {
            let fault = fields.power_loss()?;
            fields.event(fault, "nodes", "back_after")?
        }
        "power_loss_everywhere" => {
            let times = serde_json::from_value::<[Value; 3]>(fields.take("back_after")?).ok();
            let times = times.context("\"back_after\" must list one time for each zone")?;
            let [a, b, c] = times.map(|time| lasts("back_after", &time));
            Event::inject(fields.power_loss()?, Target::all_zones([a?, b?, c?]))
        }
        "pause" => fields.lasting(Fault::new(Kind::Pause))?,
        "isolate" => {
            let clients = fields.optional("clients");
            ensure!(clients.is_none_or(|it| it == false), "only the simulation cuts off clients");
            fields.lasting(Fault::new(Kind::Partition))?
        }
        "one_way" if !fields.has("from") => {
            fields.event(one_way(Direction::From), "to", "lasts")?
        }
        "one_way" => {
            let peer = fields.optional("to").as_ref().map(target).transpose()?;
            Event { peer, ..fields.event(one_way(Direction::To), "from", "lasts")? }
        }
        "bridge" => {
            let peer = Some(target(&fields.take("b")?)?);
            Event { peer, ..fields.event(Fault::new(Kind::Partition), "a", "lasts")? }
        }
        "delay" => {
            let random_ms = Some(fields.number("up_to", DELAY_MS)?);
            fields.lasting(Fault { random_ms, ..Fault::new(Kind::Delay) })?
        }
        "slow_zone" => {
            let delay_ms = Some(fields.number("at_least", DELAY_MS)?);
            fields.lasting(Fault { delay_ms, ..Fault::new(Kind::Delay) })?
        }
        "slow_sync" => {
            let delay_ms = Some(fields.number("up_to", DELAY_MS)?);
            fields.lasting(Fault { delay_ms, ..Fault::new(Kind::SlowDisk) })?
        }
        "loss" => {
            let share = Some(fields.number("permille", 1..=1_000)? as f64 / 1_000.0);
            fields.lasting(Fault { share, ..Fault::new(Kind::Loss) })?
        }
        "narrow_link" => {
            let kbits = Some(fields.number("kbits", 1..=10_000_000)?);
            let fault = Fault { kbits, ..Fault::new(Kind::NarrowLink) };
            Event { peer: fields.peer()?, ..fields.lasting(fault)? }
        }
        "gray_link" => {
            let bytes_max = Some(fields.number("bytes_max", 1..=16_000)?);
            let fault = Fault { bytes_max, ..Fault::new(Kind::GrayLink) };
            Event { peer: fields.peer()?, ..fields.lasting(fault)? }
        }
        "stalled_sync" | "stalled_disk" => fields.lasting(Fault::new(Kind::StalledDisk))?,
        "nearly_full_disk" => fields.lasting(Fault::new(Kind::FullDisk))?,
        "rot" => {
            ensure!(fields.optional("bits").is_none_or(|it| it == 1), "\"bits\" must be 1");
            let node = target(&fields.take("node")?)?;
            Event::inject(Fault::new(Kind::FlipBit), vec![(node, Duration::ZERO)])
        }
        "archive_outage" => {
            let time = lasts("lasts", &fields.take("lasts")?)?;
            Event::inject(Fault::new(Kind::ArchiveOutage), Target::all_zones([time; 3]))
        }
        "split" => Event::split(),
        _ => bail!(
            "a real cluster does not support {name} in a script without a version; it supports \
             {EVENTS}. With \"version\": 2, a script has all faults of `tristream fault`"
        ),
    })
}

impl Fields {
    fn power_loss(&mut self) -> anyhow::Result<Fault> {
        match self.optional("drop_unsynced") {
            Some(Value::Bool(true)) => Ok(Fault::new(Kind::PowerLoss)),
            Some(Value::Bool(false)) | None => Ok(Fault::new(Kind::Kill)),
            Some(_) => bail!("\"drop_unsynced\" must be true or false"),
        }
    }

    fn lasting(&mut self, fault: Fault) -> anyhow::Result<Event> {
        self.event(fault, "node", "lasts")
    }

    /// `who` and `time` are the names of the fields with the nodes and the duration.
    fn event(&mut self, fault: Fault, who: &str, time: &str) -> anyhow::Result<Event> {
        let lasts = lasts(time, &self.take(time)?)?;
        let nodes = match self.take(who)? {
            Value::Array(nodes) if who == "nodes" && !nodes.is_empty() => nodes,
            node => vec![node],
        };
        let targets = nodes.iter().map(|node| Ok((target(node)?, lasts)));
        Ok(Event::inject(fault, targets.collect::<anyhow::Result<_>>()?))
    }
}
