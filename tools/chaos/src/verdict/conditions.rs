//! Turns what the monitor has observed into the conditions under which clients are judged. Pure.

use crate::run::observations::{Monitor, Own, Trouble};
use crate::span::{OPEN, Span};
use crate::verdict::availability::Conditions;

impl Monitor {
    /// `whole_at` has the times at which every replica had caught up.
    pub(super) fn conditions(&self, whole_at: &[u64]) -> Conditions {
        let own = self.own.iter().map(|Own { node, trouble, is_wipe, .. }| {
            let Span { start, end } = trouble.span;
            let whole = whole_at.iter().copied().find(|at| *at >= end).unwrap_or(OPEN);
            let end = if *is_wipe { whole } else { self.end_of_recovery(node, end) };
            Trouble { span: start..end, ..trouble.clone() }
        });
        // A node that dies by itself excuses nothing.
        let unexpected = || self.deaths.iter().filter(|death| !death.allowed);
        let foreign =
            self.foreign.iter().filter(|it| !unexpected().any(|death| death.explains(it)));
        let foreign = foreign.map(|it| Trouble { span: it.span(), zones: it.zones.clone() });
        let troubles = own.chain(foreign).filter(|it| !it.zones.is_empty()).collect();
        Conditions {
            stalls: self.stalls.clone(),
            unhealthy: self.unhealthy.clone(),
            troubles,
            endpoint_outages: self.endpoint_outages().collect(),
        }
    }

    /// When a fault that ended at `end` stops counting. If the next one begins before its node has
    /// passed a health check, the two overlap for a moment. Waits then start anew, but a node that
    /// stays unhealthy excuses nothing more.
    fn end_of_recovery(&self, node: &str, end: u64) -> u64 {
        let next = self.own.iter().map(|it| it.trouble.span.start).find(|start| *start >= end);
        let unhealthy =
            self.unhealthy.get(node).and_then(|all| all.iter().find(|it| it.contains(&end)));
        let is_alone = self.own.iter().all(|it| !it.trouble.span.contains(&end));
        next.filter(|next| is_alone && unhealthy.is_some_and(|it| it.contains(next)))
            .map_or(end, |next| next + 1)
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;
    use crate::load::call_log::Experience;

    #[test]
    fn a_wait_starts_anew_if_a_fault_begins_while_another_zone_still_recovers() {
        for (healthy_at, served_at, broken) in
            [(11, 20, 1), (13, 20, 0), (OPEN, 20, 0), (OPEN, 30, 1)]
        {
            let own = [("a", 0..10), ("b", 12..40)].map(|(node, span)| {
                let trouble = Trouble { span, zones: vec![node.into()] };
                Own { node: node.into(), id: None, trouble, is_wipe: false }
            });
            let unhealthy = [("a".to_owned(), vec![0..healthy_at])].into();
            let monitor = Monitor { own: own.into(), unhealthy, ..Monitor::default() };
            let client = Experience { waits: vec![0..served_at], ..Experience::default() };
            let verdict = monitor.conditions(&[]).check(&[client], &[], 15);
            assert_eq!(verdict.broken, broken, "{healthy_at} {served_at}");
        }
    }
}
