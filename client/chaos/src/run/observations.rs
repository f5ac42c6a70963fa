//! What the monitor has observed: stalls, unhealthy nodes, faults and deaths. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::cluster::Node;
use crate::span::{OPEN, Span, overlap, seconds};

/// Messages or disks that are no slower than this excuse nothing.
const HARMLESS_DELAY_MS: u64 = 100;

/// What has been observed so far.
#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) stalls: Vec<Span>,
    pub(crate) unhealthy: BTreeMap<String, Vec<Span>>,
    pub(crate) own: Vec<Own>,
    pub(crate) foreign: Vec<Foreign>,
    /// By node: its lineage, and when it was last seen.
    pub(crate) lineages: BTreeMap<String, (u32, u64)>,
    pub(crate) deaths: Vec<Death>,
}

/// The part of one of this run's faults at one node.
pub(crate) struct Own {
    pub(crate) node: String,
    /// `None` until the node has responded, and for a fault that halts it.
    pub(crate) id: Option<u64>,
    pub(crate) trouble: Trouble,
    /// Whether the node lacks data until the cluster is whole again.
    pub(crate) is_wipe: bool,
}

/// A fault that this run did not inject.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Foreign {
    pub(crate) at_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) what: String,
    #[serde(skip)]
    pub(crate) zones: Vec<String>,
    /// The node, if all that is known is that it does not respond.
    #[serde(skip)]
    pub(crate) silent: Option<String>,
}

impl Foreign {
    pub(crate) fn span(&self) -> Span {
        self.at_ms..self.until_ms
    }
}

/// The [`Trouble::zones`] of a request to the fault API, or of a fault that a node lists. Empty if it is no trouble.
pub(crate) fn troubled_zones(node: &Node, fault: &Value) -> Vec<String> {
    let delay_ms: u64 = ["delay_ms", "random_ms"].iter().filter_map(|it| fault[it].as_u64()).sum();
    match fault["fault"].as_str().unwrap_or_default() {
        "throttle" | "lost_response" | "archive_outage" | "flip_bit" => Vec::new(),
        "delay" | "slow_disk" if delay_ms <= HARMLESS_DELAY_MS => Vec::new(),
        _ => {
            let other_end = fault["az"][0].as_str().filter(|_| fault["az"][1].is_null());
            other_end.into_iter().chain([&*node.zone]).map(str::to_owned).collect()
        }
    }
}

/// A fault at one node, which leaves two zones in contact if any one of `zones` is given up.
#[derive(Clone, Debug)]
pub(crate) struct Trouble {
    pub(crate) span: Span,
    pub(crate) zones: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Death {
    pub(crate) node: String,
    /// When its process was last seen.
    pub(crate) after_ms: u64,
    /// When the next one was first seen.
    pub(crate) back_ms: Option<u64>,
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

    pub(super) fn words(&self) -> String {
        let (node, after) = (&self.node, seconds(self.after_ms));
        match self.back_ms.map(seconds) {
            Some(back) => {
                format!("{node} died without a fault after {after}, and was back at {back}")
            }
            None => format!("{node} disappeared after {after}, and did not return"),
        }
    }
}
