//! The faults that limit what a link carries: its bandwidth, or the size of a message.
//!
//! Invariant: all connections to one zone share the bandwidth of each direction, and take turns.
//! Must not know what a connection is.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tristream_faults::{Fault, Kind};

use super::rule::covers;
use super::{Faults, Flow};

const PACKET_BYTES: usize = 1_500;
/// A link may make up for this much idle time, because timers are coarser than packets.
const BURST: Duration = Duration::from_millis(10);

/// By zone and direction: when a narrow link has sent the packets that it has accepted.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<String, [Instant; 2]>>);

impl Queues {
    /// Adds a packet that takes `time`, and returns when it will have been sent.
    fn push(&self, zone: &str, flow: Flow, time: Duration) -> Instant {
        let mut all = self.0.lock();
        let now = Instant::now();
        let sent = &mut all.entry(zone.to_owned()).or_insert([now; 2])[flow as usize];
        *sent += now.saturating_duration_since(*sent + BURST) + time;
        *sent
    }
}

impl Faults {
    /// Waits until no gray link holds a message of this size.
    pub(super) async fn wait_fits(&self, zone: &str, flow: Flow, bytes: usize) {
        let holds = |order: &Fault| covers(order, zone, flow) && bytes as u64 > order.bytes_max();
        while let Some(gray) = self.meet(Kind::GrayLink, holds) {
            gray.healed.cancelled().await;
        }
    }

    /// Waits for as long as a narrow link needs to send so many bytes.
    pub(super) async fn wait_sent(&self, zone: &str, flow: Flow, bytes: usize) {
        let Some(narrow) = self.meet(Kind::NarrowLink, |it| covers(it, zone, flow)) else {
            return;
        };
        let Some(kbits) = narrow.order.kbits else { return };
        // A turn lasts 2 ms. With shorter ones, the connection that wakes first would take all
        // turns of a timer's tick.
        let turn = PACKET_BYTES.max(kbits as usize / 4);
        for offset in (0..bytes).step_by(turn) {
            let bits = 8 * turn.min(bytes - offset) as u64;
            let sent =
                narrow.queues.push(zone, flow, Duration::from_nanos(bits * 1_000_000 / kbits));
            if sent > Instant::now() {
                narrow.healed.run_until_cancelled(sleep_until(sent)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::faults::connection::behind_faults;
    use crate::faults::tests::faults_of;
    use crate::net::{Caller, Stream};

    const SECOND: Duration = Duration::from_secs(1);

    async fn with(order: Value) -> Faults {
        let faults = faults_of("127.0.0.1:2").0;
        faults.inject(&order).await.unwrap();
        faults
    }

    /// The sending and the receiving end of a new connection.
    fn connect(faults: &Faults, zone: &str, flow: Flow) -> [Stream; 2] {
        let caller = Caller::unknown();
        caller.is(zone);
        let [peer, node] = accept(faults, &caller);
        if flow == Flow::To { [node, peer] } else { [peer, node] }
    }

    fn accept(faults: &Faults, caller: &Caller) -> [Stream; 2] {
        let (here, there) = duplex(16 << 10);
        [Stream::new(there), behind_faults(faults, Stream::new(here), caller.clone())]
    }

    /// The seconds of virtual time until the bytes were written, and until they arrived.
    async fn send([from, to]: &mut [Stream; 2], bytes: usize) -> (u64, u64) {
        let begun = Instant::now();
        let data = vec![7; bytes];
        let mut copy = vec![0; bytes];
        let seconds = || begun.elapsed().as_secs_f64().round() as u64;
        tokio::join!(async { from.write_all(&data).await.map(|()| seconds()).unwrap() }, async {
            to.read_exact(&mut copy).await.map(|_| seconds()).unwrap()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_connections_of_a_narrow_link_share_it_and_their_writers_wait() {
        for kbits in [2_000, 100_000] {
            let faults =
                with(json!({"fault": "narrow_link", "az": ["az-b", "az-c"], "kbits": kbits})).await;
            let mut all =
                [("az-b", Flow::To), ("az-b", Flow::To), ("az-b", Flow::From), ("az-c", Flow::To)]
                    .map(|(zone, flow)| connect(&faults, zone, flow));
            for _ in 0..2 {
                let times = join_all(all.iter_mut().map(|ends| send(ends, kbits * 250))).await;
                assert_eq!(times, [(4, 4), (4, 4), (2, 2), (2, 2)], "{kbits}");
                // Idle time is not saved up.
                sleep(5 * SECOND).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_gray_link_holds_a_connection_from_its_first_large_message_until_the_heal() {
        for flow in [Flow::To, Flow::From] {
            let faults = with(json!({"fault": "gray_link", "az": ["az-b"], "for_ms": 9_000})).await;
            let mut ends = connect(&faults, "az-b", flow);
            assert_eq!(send(&mut ends, 1_400).await, (0, 0));
            assert!(timeout(SECOND, send(&mut ends, 1_401)).await.is_err());
            assert_eq!(send(&mut connect(&faults, "az-b", flow), 1_400).await, (0, 0));
            assert_eq!(send(&mut connect(&faults, "az-c", flow), 9_000).await, (0, 0));
            assert_eq!(faults.list_all()[0]["hits"], 1);
            assert_eq!(send(&mut ends, 1).await, (0, 8));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_does_not_hang_forever() {
        let faults = with(json!({"fault": "gray_link", "az": ["az-b"], "for_ms": 600_000})).await;
        let [mut node, mut peer] = connect(&faults, "az-b", Flow::To);
        node.write_all(&[7; 2_000]).await.unwrap();
        assert!(timeout(61 * SECOND, peer.read_u8()).await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_waits_for_what_a_peer_sent_before_it_was_known() {
        for order in [
            json!({"fault": "gray_link", "az": ["az-b"], "for_ms": 5_000}),
            json!({"fault": "narrow_link", "az": ["az-b"], "kbits": 8}),
        ] {
            let faults = with(order).await;
            let caller = Caller::unknown();
            let mut ends = accept(&faults, &caller);
            assert_eq!(send(&mut ends, 5_000).await, (0, 0), "it may be a client");
            caller.is("az-b");
            ends.reverse();
            assert_eq!([send(&mut ends, 1).await, send(&mut ends, 1).await], [(0, 5), (0, 0)]);
        }
    }

    #[tokio::test(start_paused = true)]
    #[allow(clippy::disallowed_methods, reason = "the task ends with the test")]
    async fn a_delay_is_the_same_for_every_message_of_a_busy_connection() {
        let faults = with(json!({"fault": "delay", "az": ["az-b"], "delay_ms": 150})).await;
        let [mut node, mut peer] = connect(&faults, "az-b", Flow::To);
        let begun = Instant::now();
        tokio::spawn(async move {
            for _ in 0..1_000 {
                node.write_u128(begun.elapsed().as_millis()).await.unwrap();
                sleep(SECOND / 1_000).await;
            }
        });
        for _ in 0..1_000 {
            let sent_ms = peer.read_u128().await.unwrap();
            assert_eq!(begun.elapsed().as_millis() - sent_ms, 150);
        }
    }
}
