//! The simulated process of a node with faults enabled: it passes a script's faults to the node,
//! and ends when one of them says so.
//!
//! Must not know the script.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tristream_base::faults::{Declined, Faults, Halted, Host};
use tristream_faults::{Fault, Kind};

use crate::cluster::Cluster;

const POLL_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A fault for one node. At its end, the reply says whether it hit.
pub(super) struct Order {
    pub(super) fault: Fault,
    pub(super) lasts: Duration,
    pub(super) reply: oneshot::Sender<Result<bool, String>>,
}

/// What the cluster and one process of a node share.
#[derive(Clone, Default)]
pub(crate) struct Process {
    /// `None` until the node has started.
    orders: Arc<Mutex<Option<mpsc::UnboundedSender<Order>>>>,
    /// How the process must end, and for how long.
    halt: Arc<Mutex<Option<(Kind, Duration)>>>,
}

impl Process {
    /// Carries out the orders for a node. It never returns.
    pub(crate) async fn serve(&self, faults: Option<&Faults>) {
        if let Some(faults) = faults {
            faults.lend_host(self.clone());
            let (sender, orders) = mpsc::unbounded();
            *self.orders.lock() = Some(sender);

            let served = orders.for_each_concurrent(None, async |order: Order| {
                let _ = order.reply.send(carry_out(faults, &order.fault, order.lasts).await);
            });
            served.await;
        }
        std::future::pending().await
    }

    /// The node is stopping, and takes no further faults.
    pub(crate) fn close(&self) {
        *self.orders.lock() = None;
    }
}

/// Injects a fault, and heals it once it has hit and its time is over. Returns whether it hit.
async fn carry_out(faults: &Faults, fault: &Fault, lasts: Duration) -> Result<bool, String> {
    let id = loop {
        match faults.inject(&json!(fault)).await {
            Ok(status) => break status["id"].as_u64(),
            Err(Declined::NotNow(_)) => sleep(RETRY_PAUSE).await,
            Err(refusal) => return Err(refusal.to_string()),
        }
    };
    if fault.fault.halts() {
        return std::future::pending().await;
    }

    let end = Instant::now() + lasts;
    let mut hit = false;
    while !hit || Instant::now() < end {
        let all = faults.list_all();
        let Some(status) = all.iter().find(|status| status["id"].as_u64() == id) else { break };
        hit = status["hits"] != 0;
        sleep(POLL_PAUSE).await;
    }

    faults.heal_any(id);
    Ok(hit)
}

impl Host for Process {
    fn check(&self, _: Kind) -> Result<(), Declined> {
        Ok(())
    }

    fn halt(&self, kind: Kind, last: Duration) -> BoxFuture<'_, anyhow::Result<()>> {
        *self.halt.lock() = Some((kind, last));
        Box::pin(std::future::pending())
    }

    // Only the console asks about other processes, and simulated nodes have none.
    fn halted<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Option<Halted>> {
        Box::pin(async { None })
    }

    fn end_halt<'a>(&'a self, _: &'a str, _: bool) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}

impl Cluster {
    pub(super) fn takes_faults(&self, node: usize) -> bool {
        let state = self.places[node].state.lock();
        state.running && state.process.orders.lock().is_some()
    }

    pub(super) fn request(&self, node: usize, order: Order) {
        if let Some(orders) = &*self.places[node].state.lock().process.orders.lock() {
            // If the process has just ended, the closed reply says so.
            let _ = orders.unbounded_send(order);
        }
    }

    /// Ends the process of a node, if one of its faults has asked for that in this tick.
    pub(crate) fn heed_halt(&mut self, node: usize) {
        let halt = self.places[node].state.lock().process.halt.lock().take();
        let Some((kind, last)) = halt else { return };
        let back_after = last.as_millis() as u64;

        let has_ended = match kind {
            Kind::Kill => self.process_crash(node, back_after),
            Kind::Stop => self.stop(node, back_after),
            Kind::Wipe => self.destroy_disk(node, back_after),
            Kind::TornWrite => self.power_loss(&[(node, back_after)]),
            Kind::PowerLoss => {
                self.places[node].disk().doom_unsynced();
                self.power_loss(&[(node, back_after)])
            }
            _ => false,
        };
        if !has_ended {
            self.violate(format!("the simulation stopped: it could not run {kind}"));
        }
    }
}
