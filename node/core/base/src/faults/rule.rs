//! The released types of partitions, delays and losses, and which messages a fault affects. Their
//! checks and descriptions are those of `tristream_faults`.
//!
//! Pure. Invariant: a `Fault` has been checked.

use serde::{Deserialize, Serialize};

use super::{Direction, LocalKind, LocalOrder};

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
        self.in_model().name()
    }

    fn in_model(self) -> LocalKind {
        match self {
            Kind::Partition => LocalKind::Partition,
            Kind::Delay => LocalKind::Delay,
            Kind::Loss => LocalKind::Loss,
        }
    }
}

/// The direction of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// From this node to a peer.
    To,
    /// From a peer to this node.
    From,
}

/// Whether a fault affects messages between this node and `zone` in this direction.
pub(super) fn covers(order: &LocalOrder, zone: &str, flow: Flow) -> bool {
    let has_direction = matches!(
        (order.direction.unwrap_or_default(), flow),
        (Direction::Both, _) | (Direction::To, Flow::To) | (Direction::From, Flow::From)
    );
    has_direction && order.zones().iter().any(|known| known == zone)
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

/// A checked fault.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub(super) kind: Kind,
    pub(super) order: LocalOrder,
}

impl Fault {
    /// Checks a request for a node whose peers are in the AZs `others`. The error says what is
    /// wrong.
    pub fn of(order: Order, others: &[String]) -> Result<Fault, String> {
        let mut checked = LocalOrder::new(order.fault.in_model());
        checked.az = Some(order.az);
        checked.direction = Some(order.direction);
        checked.for_ms = order.for_ms;
        checked.delay_ms = order.delay_ms;
        checked.random_ms = order.random_ms;
        checked.share = order.share;

        checked.check_at(others).map_err(|why| why.to_string())?;
        Ok(Fault { kind: order.fault, order: checked })
    }

    pub(super) fn covers(&self, zone: &str, flow: Flow) -> bool {
        covers(&self.order, zone, flow)
    }

    /// The fault in words: `no message to and from az-b, az-c`.
    pub fn words(&self) -> String {
        self.order.words()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::LAST_DEFAULT;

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
        assert_eq!((cut.kind, cut.order.last()), (Kind::Partition, LAST_DEFAULT));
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
