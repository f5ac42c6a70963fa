//! Finds the nodes that died without an injected fault.
//!
//! A node reports a lineage: a random number that only an injected fault passes on to its next
//! process. A new lineage therefore proves a death, however short, and a node that this command
//! merely cannot reach for a while has none.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::cluster::{Listing, Node};
use crate::port::Health;
use crate::run::Run;
use crate::run::observations::Death;
use crate::run::outcome::Outcome;

/// How long a node may take to respond.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

impl Run<'_> {
    /// Asks a node for its faults, and notes whether it has died since the last time.
    pub(crate) async fn look_at(&self, node: &Node) -> Option<Listing> {
        if !self.cluster.lists_faults {
            return None;
        }
        let asked_ms = self.now_ms();
        let listing = timeout(PATIENCE, self.cluster.faults(node)).await.ok()?.ok()?;
        if let Some(process) = &listing.process {
            let seen = (process.lineage, asked_ms);
            let before =
                self.observed.monitor.borrow_mut().lineages.insert(node.name.clone(), seen);
            if let Some((_, after_ms)) = before.filter(|(lineage, _)| *lineage != process.lineage) {
                self.note_death(node, after_ms, Some(self.now_ms()));
            }
        }
        Some(listing)
    }

    pub(crate) async fn look_at_all(&self) {
        join_all(self.cluster.nodes.iter().map(|node| self.look_at(node))).await;
    }

    /// Takes a last look at the nodes, after the recovery, and adds all deaths to the outcome.
    pub(crate) async fn add_deaths(&self, outcome: &mut Outcome) {
        self.look_at_all().await;
        if outcome.not_healed.is_some() {
            for node in &self.cluster.nodes {
                let seen = self.observed.monitor.borrow().lineages.get(&node.name).copied();
                if let Some((_, after_ms)) = seen
                    && node.port.health("/healthz", PATIENCE).await == Health::Gone
                    && !self.cluster.is_halted(node).await
                {
                    self.note_death(node, after_ms, None);
                }
            }
        }
        outcome.deaths.clone_from(&self.observed.monitor.borrow().deaths);
        let advice = "see its log, or pass --allow-deaths if you kill and restart nodes yourself";
        let unexpected = outcome.deaths.iter().filter(|death| !death.allowed);
        outcome.failures.extend(unexpected.map(|death| format!("{}: {advice}", death.words())));
    }

    fn note_death(&self, node: &Node, after_ms: u64, back_ms: Option<u64>) {
        let death =
            Death { node: node.name.clone(), after_ms, back_ms, allowed: self.allows_deaths };
        if !self.is_load_only() {
            self.say(&death.words());
        }
        self.observed.monitor.borrow_mut().deaths.push(death);
    }
}
