//! Which messages a fault of links affects. Pure.

use tristream_faults::{Direction, Fault};

/// The direction of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// From this node to a peer.
    To,
    /// From a peer to this node.
    From,
}

/// Whether a fault affects messages between this node and `zone` in this direction.
pub(super) fn covers(order: &Fault, zone: &str, flow: Flow) -> bool {
    let has_direction = matches!(
        (order.direction.unwrap_or_default(), flow),
        (Direction::Both, _) | (Direction::To, Flow::To) | (Direction::From, Flow::From)
    );
    has_direction && order.zones().iter().any(|known| known == zone)
}

#[cfg(test)]
mod tests {
    use tristream_faults::{Kind, LAST_DEFAULT};

    use super::*;

    fn others() -> Vec<String> {
        ["az-b", "az-c"].map(str::to_owned).to_vec()
    }

    fn read(json: &str) -> anyhow::Result<Fault> {
        let fault: Fault = serde_json::from_str(json)?;
        fault.check_at(&others())?;
        Ok(fault)
    }

    #[test]
    fn an_order_is_read_and_has_defaults() {
        let cut = read(r#"{"fault":"partition","az":["az-b"]}"#).expect("legal");
        assert_eq!((cut.fault, cut.last()), (Kind::Partition, LAST_DEFAULT));
        assert!(covers(&cut, "az-b", Flow::To));
        assert!(covers(&cut, "az-b", Flow::From));
        assert!(!covers(&cut, "az-c", Flow::To), "only the zones that are named");
        let text = r#"{"fault":"partition","az":["az-b"],"direction":"from","for_ms":600000}"#;
        let one_way = read(text).expect("legal");
        assert!(covers(&one_way, "az-b", Flow::From));
        assert!(!covers(&one_way, "az-b", Flow::To));
        let slow =
            r#"{"fault":"delay","az":["az-c"],"direction":"to","delay_ms":100,"random_ms":50}"#;
        let slow = read(slow).expect("legal");
        assert!(covers(&slow, "az-c", Flow::To));
        assert!(!covers(&slow, "az-c", Flow::From));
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
