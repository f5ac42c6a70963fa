//! What the monitor has observed: stalls, unhealthy nodes, faults and deaths. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use tristream_faults::Kind;

use crate::cluster::Node;
use crate::run::fault_window::Injected;
use crate::run::health_log::HealthLog;
use crate::span::{OPEN, Span, overlap, seconds};

/// Messages or disks that are no slower than this excuse nothing.
const HARMLESS_DELAY_MS: u64 = 100;
/// The effects of a fault whose beginning is unknown are measured from this much earlier.
pub(super) const NOTICED_WITHIN_MS: u64 = 3_000;

/// What has been observed so far.
#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) stalls: Vec<Span>,
    pub(crate) unhealthy: BTreeMap<String, Vec<Span>>,
    pub(crate) health_log: HealthLog,
    pub(crate) own: Vec<Own>,
    pub(crate) foreign: Vec<Foreign>,
    /// By node: its lineage, and when it was last seen.
    pub(crate) lineages: BTreeMap<String, (u32, u64)>,
    pub(crate) deaths: Vec<Death>,
    /// By shard: each change of its leader. A closed shard has none.
    pub(crate) leaders: BTreeMap<String, Vec<(u64, Option<String>)>>,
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

/// Where a fault was observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Subject {
    #[default]
    Node,
    Endpoint,
    /// It shows only in slow puts.
    Clients,
}

/// A fault that this run did not inject.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Foreign {
    /// When the first probe that met it was sent.
    pub(crate) at_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) what: String,
    pub(crate) subject: Subject,
    /// Empty unless the subject is a node.
    pub(crate) node: String,
    /// Whether it was over before the run.
    pub(crate) ended: bool,
    /// How long before `at_ms` it may have begun. `None` if it was there at the first probe, or if
    /// the node first had to notice it.
    pub(crate) precision_ms: Option<u64>,
    // These mean what they do for an injected fault.
    pub(crate) failover_ms: Option<u64>,
    pub(crate) pause_ms: Option<u64>,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) failed_calls: Option<u64>,
    pub(crate) gap_ms: Option<u64>,
    /// As in its notes.
    #[serde(skip)]
    pub(crate) id: String,
    #[serde(skip)]
    pub(crate) zones: Vec<String>,
    /// The node, if all that is known is that it does not respond.
    #[serde(skip)]
    pub(crate) silent: Option<String>,
}

impl Monitor {
    pub(crate) fn endpoint_outages(&self) -> impl Iterator<Item = Span> {
        let outages = self.foreign.iter().filter(|it| it.subject == Subject::Endpoint);
        outages.map(|it| it.onset_ms()..it.until_ms)
    }

    /// How long it took until other nodes led all shards of the fault's node, if they did before
    /// its end.
    pub(super) fn failover_ms(&self, fault: &Foreign) -> Option<u64> {
        let is_victim = |leader: &Option<String>| leader.as_ref() == Some(&fault.node);
        let successor = |changes: &[(u64, Option<String>)]| {
            let next = changes.iter().find(|(_, leader)| leader.is_some() && !is_victim(leader));
            next.map(|(at, _)| *at).filter(|at| *at <= fault.until_ms)
        };

        let mut latest = None;
        for changes in self.leaders.values() {
            let (before, after) =
                changes.split_at(changes.partition_point(|(at, _)| *at <= fault.onset_ms()));
            if before.last().is_some_and(|(_, leader)| is_victim(leader)) {
                latest = latest.max(Some(successor(after)?));
            } else if let Some(gained) = after.iter().position(|(_, leader)| is_victim(leader)) {
                // A lead that the node got just before the fault may be seen only after it.
                latest = latest.max(successor(&after[gained..]));
            }
        }

        // New leaders before the first failed probe show that the fault began earlier.
        latest.map(|at| at - if at > fault.at_ms { fault.at_ms } else { fault.onset_ms() })
    }
}

/// For each fault, the time from its earliest beginning until the first of any kind that begins
/// after its end.
pub(crate) fn foreign_windows(faults: &[Foreign], events: &[Injected]) -> Vec<Span> {
    let all = faults.iter().map(|it| (it.onset_ms(), it.span()));
    let all = all.chain(events.iter().map(|it| (it.onset_ms(), it.at_ms..it.until_ms)));
    let window = |fault: &Foreign| {
        let ends = all.clone().map(|(_, span)| span.end).filter(|end| *end < fault.at_ms);
        let later = all.clone().filter(|(_, span)| span.start > fault.until_ms);
        let next = later.map(|(onset, _)| onset).fold(OPEN, u64::min);
        ends.fold(fault.onset_ms(), u64::max)..next.max(fault.until_ms)
    };
    faults.iter().map(window).collect()
}

impl Foreign {
    /// When clients could first notice it.
    pub(crate) fn onset_ms(&self) -> u64 {
        self.at_ms.saturating_sub(self.precision_ms.unwrap_or(NOTICED_WITHIN_MS))
    }

    pub(crate) fn span(&self) -> Span {
        self.at_ms..self.until_ms
    }
}

/// The [`Trouble::zones`] of a request to the fault API, or of a fault that a node lists. Empty if
/// it is no trouble.
pub(crate) fn troubled_zones(node: &Node, fault: &Value) -> Vec<String> {
    let delay_ms: u64 = ["delay_ms", "random_ms"].iter().filter_map(|it| fault[it].as_u64()).sum();
    match fault["fault"].as_str().unwrap_or_default().parse() {
        Ok(
            Kind::Throttle
            | Kind::LostResponse
            | Kind::ArchiveOutage
            | Kind::FlipBit
            | Kind::ClockJump
            | Kind::ClockDrift,
        ) => Vec::new(),
        Ok(Kind::Delay | Kind::SlowDisk | Kind::SlowResponse) if delay_ms <= HARMLESS_DELAY_MS => {
            Vec::new()
        }
        _ => {
            let other_end = if fault["az"][1].is_null() { fault["az"][0].as_str() } else { None };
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
        let node = &self.node;
        let after = seconds(self.after_ms);
        match self.back_ms.map(seconds) {
            Some(back) => {
                format!("{node} died without a fault after {after}, and was back at {back}")
            }
            None => format!("{node} disappeared after {after}, and did not return"),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_failover_ends_with_the_last_shard_of_the_node() {
        let led =
            |first: &str, at| vec![(0, Some(first.into())), (105, None), (at, Some("c".into()))];
        let shards = [("0", led("a", 130)), ("1", led("a", 120)), ("2", led("b", 190))];
        let leaders = shards.map(|(shard, changes)| (shard.to_owned(), changes)).into();
        let monitor = Monitor { leaders, ..Monitor::default() };
        for (node, until_ms, took) in [("a", OPEN, Some(20)), ("a", 125, None), ("c", OPEN, None)] {
            let node = node.into();
            let precision_ms = Some(10);
            let fault = Foreign { node, at_ms: 110, until_ms, precision_ms, ..Foreign::default() };
            assert_eq!(monitor.failover_ms(&fault), took);
        }

        let late =
            Foreign { at_ms: 200, until_ms: OPEN, precision_ms: Some(100), ..Foreign::default() };
        assert_eq!(monitor.failover_ms(&Foreign { node: "a".into(), ..late }), Some(30));
    }

    #[test]
    fn a_lead_that_is_seen_only_after_the_onset_counts() {
        let changes = [(0, "c"), (115, "a"), (160, "b"), (900, "a"), (950, "c")];
        let changes = changes.map(|(at, leader)| (at, Some(leader.to_owned()))).to_vec();
        let monitor = Monitor { leaders: [("0".to_owned(), changes)].into(), ..Monitor::default() };

        for (at_ms, until_ms, took) in [(110, 500, Some(50)), (300, 800, None)] {
            let precision_ms = Some(10);
            let fault = Foreign { at_ms, until_ms, precision_ms, ..Foreign::default() };
            assert_eq!(monitor.failover_ms(&Foreign { node: "a".into(), ..fault }), took);
        }
    }

    #[test]
    fn a_window_covers_its_fault_and_no_separate_one() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let faults = [(); 4].map(|()| {
                let at_ms = rng.random_range(0..60);
                let precision_ms = rng.random::<bool>().then_some(3);
                let until_ms = at_ms + rng.random_range(1..20);
                Foreign { at_ms, until_ms, precision_ms, ..Foreign::default() }
            });
            for (fault, window) in faults.iter().zip(foreign_windows(&faults, &[])) {
                assert!(window.start <= fault.at_ms);
                assert!(fault.until_ms <= window.end);
                let is_apart =
                    |it: &&Foreign| it.until_ms < fault.at_ms || fault.until_ms < it.at_ms;
                assert!(faults.iter().filter(is_apart).all(|it| overlap(&it.span(), &window) == 0));
            }
        }
    }
}
