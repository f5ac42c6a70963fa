//! Finds the nodes that died without an injected fault.
//!
//! A node reports a lineage: a random number that only an injected fault passes on to its next process. A new lineage
//! therefore proves a death, however short, and a node that this command merely cannot reach for a while has none.

use futures::future::join_all;
use serde::Serialize;
use tokio::time::timeout;

use crate::availability::{OPEN, Span, overlap};
use crate::cluster::{Listing, Node};
use crate::monitor::{Foreign, PATIENCE};
use crate::port::Health;
use crate::run::Run;
use crate::summary::seconds;
use crate::verdict::Report;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Death {
    node: String,
    /// When its process was last seen.
    after_ms: u64,
    /// When the next one was first seen.
    back_ms: Option<u64>,
    pub(crate) allowed: bool,
}

impl Death {
    pub(crate) fn span(&self) -> Span {
        self.after_ms..self.back_ms.unwrap_or(OPEN)
    }

    /// Whether this is why a node did not respond.
    pub(crate) fn explains(&self, fault: &Foreign) -> bool {
        fault.silent.as_ref() == Some(&self.node) && overlap(&self.span(), &fault.span()) > 0
    }

    fn words(&self) -> String {
        let (node, after) = (&self.node, seconds(self.after_ms));
        match self.back_ms.map(seconds) {
            Some(back) => {
                format!("{node} died without a fault after {after}, and was back at {back}")
            }
            None => format!("{node} disappeared after {after}, and did not return"),
        }
    }
}

impl Run<'_> {
    /// Asks a node for its faults, and notes whether it has died since the last time.
    pub(crate) async fn look_at(&self, node: &Node) -> Option<Listing> {
        let asked_ms = self.now_ms();
        let listing = timeout(PATIENCE, self.cluster.faults(node)).await.ok()?.ok()?;
        if let Some(process) = &listing.process {
            let seen = (process.lineage, asked_ms);
            let before = self.monitor.borrow_mut().lineages.insert(node.name.clone(), seen);
            if let Some((_, after_ms)) = before.filter(|(lineage, _)| *lineage != process.lineage) {
                self.note_death(node, after_ms, Some(self.now_ms()));
            }
        }
        Some(listing)
    }

    pub(crate) async fn look_at_all(&self) {
        join_all(self.cluster.nodes.iter().map(|node| self.look_at(node))).await;
    }

    /// Takes a last look at the nodes, after the recovery, and adds all deaths to the report.
    pub(crate) async fn add_deaths(&self, report: &mut Report) {
        self.look_at_all().await;
        for node in self.cluster.nodes.iter().filter(|_| report.not_healed.is_some()) {
            let seen = self.monitor.borrow().lineages.get(&node.name).copied();
            if let Some((_, after_ms)) = seen
                && node.port.health("/healthz", PATIENCE).await == Health::Gone
                && !self.cluster.is_halted(node).await
            {
                self.note_death(node, after_ms, None);
            }
        }
        report.deaths.clone_from(&self.monitor.borrow().deaths);
        let advice = "see its log, or pass --allow-deaths if you kill and restart nodes yourself";
        let unexpected = report.deaths.iter().filter(|death| !death.allowed);
        report.failures.extend(unexpected.map(|death| format!("{}: {advice}", death.words())));
    }

    fn note_death(&self, node: &Node, after_ms: u64, back_ms: Option<u64>) {
        let death =
            Death { node: node.name.clone(), after_ms, back_ms, allowed: self.allows_deaths };
        self.say(&death.words());
        self.monitor.borrow_mut().deaths.push(death);
    }
}
