//! `--load-only`: gives the user time for faults, and deals with the nodes that are still out
//! afterward.
//!
//! Invariant: the cluster is not blamed for what such a node prevents, and a run that could not
//! check its records does not pass.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use crate::cluster::{Node, within, zones};
use crate::plan::fault::names;
use crate::plan::promises::{COPIES, HEALS};
use crate::run::Run;
use crate::run::outcome::Outcome;
use crate::span::overlap;

/// How long the run waits for all nodes, before it makes do with two zones.
const RETURN_WAIT: Duration = Duration::from_secs(10);

impl Run<'_> {
    /// Takes the place of the faults. A signal is a regular end.
    pub(super) async fn await_users_faults(&self) -> Outcome {
        let begun = self.now_ms();
        let length = self.length.as_secs();
        self.say(&format!("cause your faults now: the load runs for {length} s, or until Ctrl-C"));
        self.progress.begin("running the load");
        self.stop.run_until_cancelled(sleep(self.length)).await;
        let storm_ms = (self.now_ms() - begun).into();
        self.progress.begin("waiting for nodes to return");
        for (limit, zones_max) in [(self.served_again_within(), 1), (RETURN_WAIT, 0)] {
            let out = self.out_since(self.now_ms());
            if zones(&out).len() > zones_max {
                self.say(&format!(
                    "waiting up to {} s for {} to return",
                    limit.as_secs(),
                    names(&out)
                ));
                let have_returned = async || {
                    ensure!(zones(&self.out_since(self.now_ms())).len() <= zones_max);
                    Ok(())
                };
                let _ = within(limit, have_returned).await;
            }
        }
        let calm_ms = self.now_ms();
        self.observed.absent.replace(self.out_since(calm_ms));
        Outcome { storm_ms, calm_ms, ..Outcome::default() }
    }

    /// Whether the user's faults deny the cluster a majority at this moment.
    pub(super) fn lacks_majority(&self) -> bool {
        self.is_load_only() && zones(&self.out_since(self.now_ms())).len() > 1
    }

    /// Fails if the user has left the cluster without a majority.
    pub(super) fn ensure_two_zones(&self) -> anyhow::Result<()> {
        ensure!(zones(&self.observed.absent.borrow()).len() < 2, "two zones are out");
        Ok(())
    }

    /// Notes what the outages after the end of the load have kept the run from testing.
    pub(super) fn excuse_outages(&self, outcome: &mut Outcome) {
        let out = self.out_since(outcome.calm_ms);
        let verb = if out.len() == 1 { "was" } else { "were" };
        let why = format!("{} {verb} out during the final checks", names(&out));
        let mut skipped = self.observed.skipped.borrow_mut();
        skipped.extend(out.first().map(|_| (COPIES, why.clone())));
        // Two zones must heal without a third that has been out all along.
        let is_excused =
            zones(&out).len() > 1 || out.iter().any(|it| !self.observed.is_absent(&it.name));
        if outcome.not_healed.take_if(|_| is_excused).is_some() {
            outcome.inconclusive = Some(format!(
                "{why}, so these could not be completed: end your faults before the load ends"
            ));
            skipped.insert(HEALS, why);
        }
    }

    /// The nodes that have failed their health check at or after this time.
    fn out_since(&self, ms: u64) -> Vec<Node> {
        let monitor = self.observed.monitor.borrow();
        let is_out = |node: &&Node| {
            let faults = || monitor.foreign.iter().filter(|it| it.node == node.name);
            let mut failed = monitor.unhealthy.get(&node.name).into_iter().flatten();
            // A check also fails if this command is stalled, and then no fault is noted.
            failed.any(|it| it.end > ms && faults().any(|fault| overlap(&fault.span(), it) > 0))
        };
        self.cluster.nodes.iter().filter(is_out).cloned().collect()
    }
}
