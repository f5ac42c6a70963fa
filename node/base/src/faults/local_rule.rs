//! The rules of a *local* fault, which affects one node's process, its disk, the calls that it
//! serves, or what its links can carry.
//!
//! Pure. Invariant: a checked order has exactly the members that its kind needs, each within its
//! bounds.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::StreamName;

use super::rule::check_zones;
use super::{DELAY_MAX, Direction, Flow, LAST_DEFAULT, LAST_MAX};

/// What a local fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LocalKind {
    /// The process ends by SIGKILL, and the node stays down.
    Kill,
    /// The same after a graceful shutdown.
    Stop,
    /// SIGSTOP.
    Pause,
    /// A kill with the loss of the node's data.
    Wipe,
    /// Each sync takes longer.
    SlowDisk,
    /// No write or sync completes.
    StalledDisk,
    /// The disk reports no free space.
    FullDisk,
    /// One stored record is corrupted.
    FlipBit,
    /// Calls are throttled.
    Throttle,
    /// Calls fail with 500.
    InternalError,
    /// Calls fail with 503.
    Unavailable,
    /// GetRecords finds its iterator expired.
    ExpiredIterator,
    /// PutRecords refuses every second record.
    PartialPut,
    /// A put is stored, and gets no response.
    LostResponse,
    /// Every call to the archive fails.
    ArchiveOutage,
    /// A kill with the loss of all unsynced writes. No sync completes between the order and the
    /// kill.
    PowerLoss,
    /// The links to other zones have a limited bandwidth.
    NarrowLink,
    /// The links to other zones pass only small messages.
    GrayLink,
}

impl LocalKind {
    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Wipe => "wipe",
            Self::SlowDisk => "slow_disk",
            Self::StalledDisk => "stalled_disk",
            Self::FullDisk => "full_disk",
            Self::FlipBit => "flip_bit",
            Self::Throttle => "throttle",
            Self::InternalError => "internal_error",
            Self::Unavailable => "unavailable",
            Self::ExpiredIterator => "expired_iterator",
            Self::PartialPut => "partial_put",
            Self::LostResponse => "lost_response",
            Self::ArchiveOutage => "archive_outage",
            Self::PowerLoss => "power_loss",
            Self::NarrowLink => "narrow_link",
            Self::GrayLink => "gray_link",
        }
    }

    /// Whether it keeps the process from running.
    pub fn halts(self) -> bool {
        matches!(self, Self::Kill | Self::Stop | Self::Pause | Self::Wipe | Self::PowerLoss)
    }

    /// Whether it destroys data.
    pub fn destroys(self) -> bool {
        matches!(self, Self::Wipe | Self::FlipBit)
    }

    fn affects_links(self) -> bool {
        matches!(self, Self::NarrowLink | Self::GrayLink)
    }

    fn affects_calls(self) -> bool {
        !self.halts()
            && !self.affects_links()
            && self != Self::ArchiveOutage
            && !matches!(self, Self::SlowDisk | Self::StalledDisk | Self::FullDisk | Self::FlipBit)
    }
}

/// The request for a local fault: a body of `POST /admin/v1/faults`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LocalOrder {
    /// Which kind.
    pub fault: LocalKind,
    /// The stream whose calls or records it affects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamName>,
    #[serde(skip_serializing)]
    for_ms: Option<u64>,
    #[serde(skip_serializing)]
    after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    share: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    az: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    direction: Option<Direction>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kbits: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_max: Option<u64>,
}

/// The least time before a halt, in which the response reaches the caller.
const RESPONSE_MS: u64 = 100;
const KBITS_MAX: u128 = 10_000_000;
const GRAY_BYTES_DEFAULT: u64 = 1_400;
/// Less than the largest message of a connection, so that every gray link can hold one.
const GRAY_BYTES_MAX: u128 = 16_000;

impl LocalOrder {
    /// Says what is wrong with the order, if anything. The peers of the node are in the zones
    /// `others`.
    pub(super) fn check(&self, others: &[String]) -> Result<(), String> {
        let kind = self.fault;
        let name = self.fault.name();
        let has_stream = kind.affects_calls() || kind == LocalKind::FlipBit;
        for (member, is_given, applies, is_required) in [
            ("stream", self.stream.is_some(), has_stream, true),
            ("delay_ms", self.delay_ms.is_some(), kind == LocalKind::SlowDisk, true),
            ("share", self.share.is_some(), kind.affects_calls(), false),
            ("az", self.az.is_some(), kind.affects_links(), true),
            ("direction", self.direction.is_some(), kind.affects_links(), false),
            ("kbits", self.kbits.is_some(), kind == LocalKind::NarrowLink, true),
            ("bytes_max", self.bytes_max.is_some(), kind == LocalKind::GrayLink, false),
            // A wipe must follow its guard at once.
            ("after_ms", self.after_ms.is_some(), kind.halts() && !kind.destroys(), false),
        ] {
            if is_given && !applies {
                return Err(format!("{member} does not apply to the fault {name}"));
            } else if !is_given && applies && is_required {
                return Err(format!("the fault {name} requires {member}"));
            }
        }

        for (member, value, min, max) in [
            ("for_ms", self.for_ms, 1, LAST_MAX.as_millis()),
            ("delay_ms", self.delay_ms, 1, DELAY_MAX.as_millis()),
            ("after_ms", self.after_ms, 0, DELAY_MAX.as_millis()),
            ("kbits", self.kbits, 1, KBITS_MAX),
            ("bytes_max", self.bytes_max, 1, GRAY_BYTES_MAX),
        ] {
            if value.is_some_and(|value| !(min..=max).contains(&value.into())) {
                return Err(format!("{member} must be between {min} and {max}"));
            }
        }

        self.az.iter().try_for_each(|zones| check_zones(zones, others))?;
        if self.share() > 0.0 && self.share() <= 1.0 {
            Ok(())
        } else {
            Err("share must be more than 0 and at most 1".to_owned())
        }
    }

    pub(super) fn last(&self) -> Duration {
        self.for_ms.map_or(LAST_DEFAULT, Duration::from_millis)
    }

    /// The time until the fault begins.
    pub(super) fn after(&self) -> Duration {
        let least = if self.fault.halts() { RESPONSE_MS } else { 0 };
        Duration::from_millis(self.after_ms.unwrap_or_default().max(least))
    }

    pub(super) fn share(&self) -> f64 {
        self.share.unwrap_or(1.0)
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max.unwrap_or(GRAY_BYTES_DEFAULT)
    }

    pub(super) fn zones(&self) -> &[String] {
        self.az.as_deref().unwrap_or_default()
    }

    /// Whether it affects messages between this node and `zone` in this direction.
    pub(super) fn covers(&self, zone: &str, flow: Flow) -> bool {
        self.direction.unwrap_or_default().covers(flow) && self.zones().iter().any(|it| it == zone)
    }

    pub(super) fn words(&self) -> String {
        let way = self.direction.unwrap_or_default().words();
        let zones = self.zones().join(", ");
        let stream = self.stream.as_ref().map(ToString::to_string).unwrap_or_default();
        let percent = (self.share() * 100.0) as f32;
        let calls = |which, fate| format!("{percent} % of {which} to {stream} {fate}");

        match self.fault {
            LocalKind::Kill => "the node is killed".to_owned(),
            LocalKind::Stop => "the node is stopped".to_owned(),
            LocalKind::Pause => "the node is paused".to_owned(),
            LocalKind::Wipe => "the node is killed, and its data deleted".to_owned(),
            LocalKind::SlowDisk => {
                format!("disk syncs take {} ms longer", self.delay_ms.unwrap_or_default())
            }
            LocalKind::StalledDisk => "the disk is stalled".to_owned(),
            LocalKind::FullDisk => "the disk is full".to_owned(),
            LocalKind::FlipBit => format!("a bit was flipped in a record of {stream}"),
            LocalKind::Throttle => calls("calls", "are throttled"),
            LocalKind::InternalError => calls("calls", "fail with an internal error"),
            LocalKind::Unavailable => calls("calls", "find the service unavailable"),
            LocalKind::ExpiredIterator => calls("GetRecords calls", "find their iterator expired"),
            LocalKind::PartialPut => calls("PutRecords calls", "fail in part"),
            LocalKind::LostResponse => calls("puts", "are stored, but get no response"),
            LocalKind::ArchiveOutage => "the archive is unreachable".to_owned(),
            LocalKind::PowerLoss => "the node loses power, and its unsynced writes".to_owned(),
            LocalKind::NarrowLink => {
                format!("the bandwidth {way} {zones} is {} kbit/s", self.kbits.unwrap_or_default())
            }
            LocalKind::GrayLink => {
                format!("no message of more than {} bytes {way} {zones}", self.bytes_max())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use proptest::{option, sample};
    use serde_json::json;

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
            let order: LocalOrder = serde_json::from_value(order).unwrap();
            let is_valid = matches!(for_ms, None | Some(1..=600_000)) && matches!(
                (fault, stream, after_ms, delay_ms, share),
                ("kill", None, None | Some(0..=60_000), None, None)
                    | ("wipe", None, None, None, None)
                    | ("slow_disk", None, None, Some(1..=60_000), None)
                    | ("flip_bit", Some(_), None, None, None)
                    | ("throttle", Some(_), None, None, None | Some(0.5..=1.0))
            );
            prop_assert_eq!((order.check(&[]).is_ok(), order.fault.name()), (is_valid, fault));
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
            let order: LocalOrder = serde_json::from_value(order).unwrap();
            let is_valid = matches!(
                (fault, az.as_deref(), direction, kbits, bytes_max),
                ("narrow_link", Some(["b"]), _, Some(1..=10_000_000), None)
                    | ("gray_link", Some(["b"]), _, None, None | Some(1..=16_000))
                    | ("kill", None, None, None, None)
            );
            let is_accepted = order.check(&["b".to_owned()]).is_ok();
            prop_assert_eq!((is_accepted, order.fault.name()), (is_valid, fault));
        }
    }
}
