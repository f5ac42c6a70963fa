//! The lasting delay between zones. It is a setting, so it is not listed, healed or ended like a
//! fault.
//!
//! Invariant: only the sender delays a message, and only if the receiver is a node of another zone.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::{Faults, Flow};

/// Tokio rounds both a deadline and its own sleep up to whole milliseconds, so a timer can be this
/// late.
const TIMER_ERROR: Duration = Duration::from_millis(2);

impl Faults {
    /// Delays every message to another zone. Earlier clones are not affected.
    #[must_use]
    pub fn with_zone_delay(self, zone_delay: Duration) -> Faults {
        self.inner.metrics.set_zone_delay(zone_delay);
        Faults { zone_delay, ..self }
    }

    pub(super) fn zone_delay(&self, zone: &str, flow: Flow) -> Duration {
        let leaves_zone = flow == Flow::To && self.inner.others.iter().any(|other| other == zone);
        if leaves_zone { self.zone_delay } else { Duration::ZERO }
    }

    /// Waits until a message is due. A timer alone would double a zone delay of 1 ms, so a thread
    /// sleeps for the last part.
    pub(super) async fn wait_until(&self, due: Instant) {
        if self.zone_delay.is_zero() {
            return sleep_until(due).await;
        }
        if due > Instant::now() + TIMER_ERROR {
            sleep_until(due - TIMER_ERROR).await;
        }
        let rest = move || std::thread::sleep(due.saturating_duration_since(Instant::now()));
        // This fails only while the runtime shuts down.
        let _ = spawn_blocking(rest).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::faults::connection::behind_faults;
    use crate::faults::tests::faults_of;
    use crate::net::{Caller, Stream};

    #[tokio::test(start_paused = true)]
    async fn only_messages_to_another_zone_are_delayed() {
        let delay = Duration::from_millis(30);
        let faults = faults_of("127.0.0.1:2").0.with_zone_delay(delay);
        // The paused clock does not count the time for which the thread sleeps.
        let apart = delay - TIMER_ERROR;
        let near = Duration::ZERO;
        for (zone, expected) in [(Some("az-b"), apart), (Some("az-a"), near), (None, near)] {
            let caller = Caller::unknown();
            let (here, mut peer) = duplex(64);
            zone.inspect(|zone| caller.is(zone));
            let mut node = behind_faults(&faults, Stream::new(here), caller);
            let begun = Instant::now();
            peer.write_u8(1).await.unwrap();
            node.read_u8().await.unwrap();
            node.write_u8(2).await.unwrap();
            peer.read_u8().await.unwrap();
            assert_eq!(begun.elapsed(), expected, "{zone:?}");
        }
    }
}
