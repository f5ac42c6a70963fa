//! The rules of one fault: reads its JSON, checks it, and says which messages it affects.
//!
//! Pure: no clock, no randomness, no I/O. Invariant: a `Fault` names only AZs of other nodes, and
//! each of its numbers is within its bounds.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a fault lasts by default.
pub const LAST_DEFAULT: Duration = Duration::from_secs(60);
/// The longest time for a fault.
pub const LAST_MAX: Duration = Duration::from_secs(600);
/// The longest delay of a message, random part included.
pub const DELAY_MAX: Duration = Duration::from_secs(60);

/// What a fault does to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Holds all messages until the fault ends.
    Partition,
    /// Delays each message.
    Delay,
    /// Loses a share of the messages, and breaks the connection of each lost one.
    Loss,
}

impl Kind {
    /// All of them.
    pub const ALL: [Kind; 3] = [Kind::Partition, Kind::Delay, Kind::Loss];

    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Partition => "partition",
            Kind::Delay => "delay",
            Kind::Loss => "loss",
        }
    }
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

/// The direction of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// From this node to a peer.
    To,
    /// From a peer to this node.
    From,
}

impl Direction {
    pub(super) fn words(self) -> &'static str {
        match self {
            Direction::Both => "to and from",
            Direction::To => "to",
            Direction::From => "from",
        }
    }

    pub(super) fn covers(self, flow: Flow) -> bool {
        matches!(
            (self, flow),
            (Direction::Both, _) | (Direction::To, Flow::To) | (Direction::From, Flow::From)
        )
    }
}

/// The request for a fault: the body of `POST /admin/v1/faults`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Order {
    /// Which kind.
    pub fault: Kind,
    /// The AZs of the nodes on the other side.
    pub az: Vec<String>,
    /// The direction of the affected messages.
    #[serde(default)]
    pub direction: Direction,
    /// How long it lasts, in milliseconds; by default a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Of a delay: the fixed part, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Of a delay: the most of the random part, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub random_ms: Option<u64>,
    /// Of a loss: the share of messages, from 0 to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
}

/// Fails unless `zones` are one or more of `others`.
pub(super) fn check_zones(zones: &[String], others: &[String]) -> Result<(), String> {
    if zones.is_empty() {
        return Err(format!("specify the affected zones: {}", others.join(", ")));
    }
    if let Some(strange) = zones.iter().find(|zone| !others.contains(zone)) {
        let others = others.join(", ");
        return Err(format!(
            "{strange:?} is not one of this node's peer zones, which are {others}"
        ));
    }
    Ok(())
}

/// A checked fault.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub(super) kind: Kind,
    pub(super) zones: Vec<String>,
    pub(super) direction: Direction,
    pub(super) last: Duration,
    pub(super) delay: Duration,
    pub(super) random: Duration,
    pub(super) share: f64,
}

impl Fault {
    /// Checks a request for a node whose peers are in the AZs `others`. The error says what is
    /// wrong.
    pub fn of(order: Order, others: &[String]) -> Result<Fault, String> {
        let Order { fault: kind, az: zones, direction, for_ms, delay_ms, random_ms, share } = order;
        check_zones(&zones, others)?;
        let last = for_ms.map_or(LAST_DEFAULT, Duration::from_millis);
        if last.is_zero() || last > LAST_MAX {
            return Err(format!("for_ms must be between 1 and {}", LAST_MAX.as_millis()));
        }
        if kind != Kind::Delay && (delay_ms.is_some() || random_ms.is_some()) {
            return Err("delay_ms and random_ms apply only to a delay".to_owned());
        }
        if kind != Kind::Loss && share.is_some() {
            return Err("share applies only to a loss".to_owned());
        }
        let delay_ms = [delay_ms, random_ms].map(Option::unwrap_or_default);
        let [delay, random] = delay_ms.map(Duration::from_millis);
        let longest = delay.saturating_add(random);
        if kind == Kind::Delay && (longest.is_zero() || longest > DELAY_MAX) {
            return Err(format!(
                "delay_ms + random_ms must be between 1 and {}",
                DELAY_MAX.as_millis()
            ));
        }
        let share = share.unwrap_or_default();
        if kind == Kind::Loss && !(share > 0.0 && share <= 1.0) {
            return Err("share must be more than 0 and at most 1".to_owned());
        }
        Ok(Fault { kind, zones, direction, last, delay, random, share })
    }

    /// Whether the fault affects messages between this node and `zone` in this direction.
    pub(super) fn covers(&self, zone: &str, flow: Flow) -> bool {
        self.direction.covers(flow) && self.zones.iter().any(|known| known == zone)
    }

    /// The fault in words: `no message to and from az-b, az-c`.
    pub fn words(&self) -> String {
        let zones = self.zones.join(", ");
        let way = self.direction.words();
        match self.kind {
            Kind::Partition => format!("no message {way} {zones}"),
            Kind::Delay if self.random.is_zero() => {
                format!("messages {way} {zones} take {} ms longer", self.delay.as_millis())
            }
            Kind::Delay => {
                let least = self.delay.as_millis();
                let most = (self.delay + self.random).as_millis();
                format!("messages {way} {zones} take {least} to {most} ms longer")
            }
            Kind::Loss => {
                format!("{} % of messages {way} {zones} are lost", self.share * 100.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn others() -> Vec<String> {
        ["az-b", "az-c"].map(str::to_owned).to_vec()
    }

    fn read(json: &str) -> Result<Fault, String> {
        let order: Order = serde_json::from_str(json).map_err(|error| error.to_string())?;
        Fault::of(order, &others())
    }

    #[test]
    fn an_order_is_read_and_has_defaults() {
        let cut = read(r#"{"fault":"partition","az":["az-b"]}"#).expect("legal");
        assert_eq!((cut.kind, cut.last), (Kind::Partition, LAST_DEFAULT));
        assert!(cut.covers("az-b", Flow::To));
        assert!(cut.covers("az-b", Flow::From));
        assert!(!cut.covers("az-c", Flow::To), "only the zones that are named");
        let text = r#"{"fault":"partition","az":["az-b"],"direction":"from","for_ms":600000}"#;
        let one_way = read(text).expect("legal");
        assert!(one_way.covers("az-b", Flow::From));
        assert!(!one_way.covers("az-b", Flow::To));
        let slow =
            r#"{"fault":"delay","az":["az-c"],"direction":"to","delay_ms":100,"random_ms":50}"#;
        let slow = read(slow).expect("legal");
        assert!(slow.covers("az-c", Flow::To));
        assert!(!slow.covers("az-c", Flow::From));
        assert_eq!(slow.words(), "messages to az-c take 100 to 150 ms longer");
        let lossy = read(r#"{"fault":"loss","az":["az-b","az-c"],"share":0.25}"#).expect("legal");
        assert_eq!(lossy.words(), "25 % of messages to and from az-b, az-c are lost");
    }

    #[test]
    fn what_has_no_bound_or_no_sense_is_refused() {
        for bad in [
            r#"{"fault":"partition"}"#,
            r#"{"fault":"partition","az":[]}"#,
            r#"{"fault":"partition","az":["az-a"]}"#,
            r#"{"fault":"partition","az":["az-b"],"for_ms":0}"#,
            r#"{"fault":"partition","az":["az-b"],"for_ms":600001}"#,
            r#"{"fault":"partition","az":["az-b"],"delay_ms":5}"#,
            r#"{"fault":"partition","az":["az-b"],"share":0.5}"#,
            r#"{"fault":"partition","az":["az-b"],"forever":true}"#,
            r#"{"fault":"delay","az":["az-b"]}"#,
            r#"{"fault":"delay","az":["az-b"],"delay_ms":60000,"random_ms":1}"#,
            r#"{"fault":"delay","az":["az-b"],"delay_ms":18446744073709551615,"random_ms":9}"#,
            r#"{"fault":"loss","az":["az-b"]}"#,
            r#"{"fault":"loss","az":["az-b"],"share":0}"#,
            r#"{"fault":"loss","az":["az-b"],"share":1.01}"#,
            r#"{"fault":"fire","az":["az-b"]}"#,
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
