//! One fault at one node: its JSON, its check and its description.
//!
//! Invariant: a checked fault has exactly the members that its kind needs, each within its bounds.

use std::time::Duration;

use anyhow::{bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tristream_proto::domain::{ShardId, StreamName};

use crate::kind::{Kind, Scope};
use crate::parameter::{DELAY_MAX, GRAY_BYTES_DEFAULT, LAST_DEFAULT, LAST_MAX};

/// The request for a fault: a body of `POST /admin/v1/faults`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// Which kind.
    pub fault: Kind,
    /// The stream whose calls or records it affects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamName>,
    /// The only shard whose iterators expire, or whose pages are empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard_index: Option<ShardId>,
    /// How long it lasts; by default a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// The time until a halt begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    /// The zones at the other end of the links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub az: Option<Vec<String>>,
    /// The direction of the affected messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub direction: Option<Direction>,
    /// The fixed part of a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The most of the random part of a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub random_ms: Option<u64>,
    /// The share of the messages or calls, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// The bandwidth of a narrow link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kbits: Option<u64>,
    /// The largest message that passes a gray link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// How far a clock jumps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset_ms: Option<i64>,
    /// How fast a clock drifts, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ppm: Option<i64>,
}

/// Which messages a fault affects, as seen from the node that has the fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Messages to the other AZs, and messages from them.
    #[default]
    Both,
    /// Messages that this node sends.
    To,
    /// Messages that this node receives.
    From,
}

impl Fault {
    /// A fault without any parameters.
    pub fn new(kind: Kind) -> Fault {
        Fault {
            fault: kind,
            stream: None,
            shard_index: None,
            for_ms: None,
            after_ms: None,
            az: None,
            direction: None,
            delay_ms: None,
            random_ms: None,
            share: None,
            kbits: None,
            bytes_max: None,
            offset_ms: None,
            ppm: None,
        }
    }

    /// Checks it for a node whose peers are in the zones `others`.
    pub fn check_at(&self, others: &[String]) -> anyhow::Result<()> {
        let name = self.fault.name();
        self.check_members()?;
        ensure!(
            self.stream.is_some() || !self.fault.needs_stream(),
            "the fault {name} requires stream"
        );

        let has_no_zones = self.fault.spec().scope == Scope::Links && self.zones().is_empty();
        let all = others.join(", ");
        ensure!(!has_no_zones, "specify the affected zones in az: {all}");
        if let Some(strange) = self.zones().iter().find(|zone| !others.contains(zone)) {
            bail!("{strange:?} is not one of this node's peer zones, which are {all}");
        }
        Ok(())
    }

    /// The part of the check that depends on no cluster.
    pub(crate) fn check_members(&self) -> anyhow::Result<()> {
        let name = self.fault.name();
        let mut members = json!(self);
        for (member, _) in members.as_object().into_iter().flatten() {
            ensure!(self.takes(member), "{member} does not apply to the fault {name}");
        }

        // The bounds of a delay include its random part, which may be all of it.
        if self.random_ms.is_some() {
            members["delay_ms"] = self.longest_delay_ms().into();
        }
        for parameter in self.fault.spec().parameters {
            let member = parameter.member;
            match members[member].as_f64() {
                Some(value) => parameter.check(value)?,
                None => ensure!(parameter.default.is_some(), "the fault {name} requires {member}"),
            }
        }

        let has_valid_time = !self.last().is_zero() && self.last() <= LAST_MAX;
        ensure!(has_valid_time, "for_ms must be between 1 and {}", LAST_MAX.as_millis());
        let after = Duration::from_millis(self.after_ms.unwrap_or_default());
        ensure!(after <= DELAY_MAX, "after_ms must be between 0 and {}", DELAY_MAX.as_millis());
        Ok(())
    }

    fn takes(&self, member: &str) -> bool {
        let spec = self.fault.spec();
        match member {
            "fault" | "for_ms" => true,
            "after_ms" => self.fault.notice().is_some(),
            "stream" => self.fault.needs_stream(),
            "shard_index" => matches!(self.fault, Kind::ExpiredIterator | Kind::EmptyPage),
            "az" | "direction" => spec.scope == Scope::Links,
            _ => spec.parameters.iter().any(|parameter| parameter.member == member),
        }
    }

    pub fn last(&self) -> Duration {
        self.for_ms.map_or(LAST_DEFAULT, Duration::from_millis)
    }

    pub(crate) fn longest_delay_ms(&self) -> u64 {
        self.delay_ms.unwrap_or_default().saturating_add(self.random_ms.unwrap_or_default())
    }

    pub fn share(&self) -> f64 {
        self.share.unwrap_or(1.0)
    }

    /// The share for display. The lower precision hides the errors of rounding.
    pub(crate) fn percent(&self) -> f32 {
        (self.share() * 100.0) as f32
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.unwrap_or(GRAY_BYTES_DEFAULT.unsigned_abs())
    }

    pub fn zones(&self) -> &[String] {
        self.az.as_deref().unwrap_or_default()
    }

    /// What happens at its node, such as `no message to and from az-b, az-c`.
    pub fn words(&self) -> String {
        let way = match self.direction.unwrap_or_default() {
            Direction::Both => "to and from",
            Direction::To => "to",
            Direction::From => "from",
        };
        let zones = self.zones().join(", ");
        let stream = self.stream.as_ref().map(ToString::to_string).unwrap_or_default();
        let percent = self.percent();
        let delay_ms = self.delay_ms.unwrap_or_default();
        let longest_ms = self.longest_delay_ms();
        let calls = |which: &str, fate: &str| format!("{percent} % of {which} to {stream} {fate}");
        let only = self.shard_index.map(|shard| format!(" for {shard}"));
        let reads = format!("GetRecords calls{}", only.unwrap_or_default());

        match self.fault {
            Kind::Partition => format!("no message {way} {zones}"),
            Kind::Delay if delay_ms == longest_ms => {
                format!("messages {way} {zones} take {delay_ms} ms longer")
            }
            Kind::Delay => {
                format!("messages {way} {zones} take {delay_ms} to {longest_ms} ms longer")
            }
            Kind::Loss => format!("{percent} % of messages {way} {zones} are lost"),
            Kind::Kill => "the node is killed".to_owned(),
            Kind::Stop => "the node is stopped".to_owned(),
            Kind::Pause => "the node is paused".to_owned(),
            Kind::Wipe => "the node is killed, and its data deleted".to_owned(),
            Kind::SlowDisk => {
                format!("disk syncs take {delay_ms} ms longer")
            }
            Kind::StalledDisk => "the disk is stalled".to_owned(),
            Kind::FullDisk => "the disk is full".to_owned(),
            Kind::FlipBit => format!("a bit was flipped in a record of {stream}"),
            Kind::Throttle => calls("calls", "are throttled"),
            Kind::InternalError => calls("calls", "fail with an internal error"),
            Kind::Unavailable => calls("calls", "find the service unavailable"),
            Kind::ExpiredIterator => calls(&reads, "find their iterator expired"),
            Kind::PartialPut => calls("PutRecords calls", "fail in part"),
            Kind::LostResponse => calls("puts", "are stored, but get no response"),
            Kind::ArchiveOutage => "the archive is unreachable".to_owned(),
            Kind::PowerLoss => "the node loses power, and its unsynced writes".to_owned(),
            Kind::NarrowLink => {
                format!("the bandwidth {way} {zones} is {} kbit/s", self.kbits.unwrap_or_default())
            }
            Kind::GrayLink => {
                format!("no message of more than {} bytes {way} {zones}", self.bytes_max())
            }
            Kind::BlockedPort => "the peer port is blocked".to_owned(),
            Kind::TornWrite => "the node loses power in the middle of a write".to_owned(),
            Kind::FailedSync => "disk syncs fail, which stops the node".to_owned(),
            Kind::FailedReads => "disk reads fail".to_owned(),
            Kind::ClockJump => {
                let seconds = self.offset_ms.unwrap_or_default() as f64 / 1_000.0;
                let side = if seconds > 0.0 { "ahead" } else { "behind" };
                format!("the clock is {} s {side}", seconds.abs())
            }
            Kind::ClockDrift => {
                let ppm = self.ppm.unwrap_or_default();
                let pace = if ppm > 0 { "fast" } else { "slow" };
                format!("the clock runs {} ppm {pace}", ppm.unsigned_abs())
            }
            Kind::SlowResponse => calls("calls", &format!("take {delay_ms} ms longer")),
            Kind::FailedRecords => calls("PutRecords calls", "fail in part with InternalFailure"),
            Kind::EmptyPage => calls(&reads, "get an empty page"),
            Kind::RecordsAtEnd => calls(&reads, "get a shard's end with its last records"),
            Kind::PagedShards => calls("ListShards calls", "get only one shard"),
            Kind::DoublePut => calls("puts", "are stored twice"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use proptest::{option, sample};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            cases: 4_000,
            ..ProptestConfig::default()
        })]

        #[test]
        fn an_order_is_accepted_exactly_if_it_is_complete_and_bounded(
            fault in sample::select(&["kill", "wipe", "slow_disk", "flip_bit", "throttle"][..]),
            stream in option::of(Just("s")),
            [for_ms, after_ms, delay_ms] in proptest::array::uniform3(option::of(
                sample::select(&[0, 1, 60_000, 60_001, 600_000, 600_001, u64::MAX][..]),
            )),
            share in option::of(sample::select(&[-1.0, 0.0, 0.5, 1.0, 1.5][..])),
        ) {
            let order = json!({
                "fault": fault, "stream": stream, "share": share,
                "for_ms": for_ms, "after_ms": after_ms, "delay_ms": delay_ms,
            });
            let order: Fault = serde_json::from_value(order).unwrap();
            let is_valid = matches!(for_ms, None | Some(1..=600_000)) && matches!(
                (fault, stream, after_ms, delay_ms, share),
                ("kill", None, None | Some(0..=60_000), None, None)
                    | ("wipe", None, None, None, None)
                    | ("slow_disk", None, None, Some(1..=60_000), None)
                    | ("flip_bit", Some(_), None, None, None)
                    | ("throttle", Some(_), None, None, None | Some(0.5..=1.0))
            );
            prop_assert_eq!((order.check_at(&[]).is_ok(), order.fault.name()), (is_valid, fault));
        }

        #[test]
        fn the_fault_of_a_link_needs_peer_zones_and_its_own_limit(
            fault in sample::select(&["narrow_link", "gray_link", "kill"][..]),
            az in option::of(sample::subsequence(vec!["b", "x"], 0..=2)),
            direction in option::of(Just("to")),
            [kbits, bytes_max] in proptest::array::uniform2(option::of(
                sample::select(&[0, 1, 16_000, 16_001, 10_000_000, 10_000_001, u64::MAX][..]),
            )),
        ) {
            let order = json!({
                "fault": fault, "az": az, "direction": direction, "kbits": kbits, "bytes_max": bytes_max,
            });
            let order: Fault = serde_json::from_value(order).unwrap();
            let is_valid = matches!(
                (fault, az.as_deref(), direction, kbits, bytes_max),
                ("narrow_link", Some(["b"]), _, Some(1..=10_000_000), None)
                    | ("gray_link", Some(["b"]), _, None, None | Some(1..=16_000))
                    | ("kill", None, None, None, None)
            );
            let is_accepted = order.check_at(&["b".to_owned()]).is_ok();
            prop_assert_eq!((is_accepted, order.fault.name()), (is_valid, fault));
        }
    }

    #[test]
    fn a_clock_moves_by_at_most_four_minutes() {
        for (kind, member, max) in
            [("clock_jump", "offset_ms", 240_000), ("clock_drift", "ppm", 400_000)]
        {
            let is_accepted = |value: i64| {
                let fault: Fault =
                    serde_json::from_value(json!({"fault": kind, member: value})).unwrap();
                fault.check_at(&[]).is_ok()
            };
            assert_eq!([-max, -1, 1, max].map(is_accepted), [true; 4]);
            assert_eq!([i64::MIN, -max - 1, 0, max + 1].map(is_accepted), [false; 4]);
        }
    }
}
