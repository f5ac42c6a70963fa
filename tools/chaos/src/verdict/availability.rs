//! How long clients waited, and which part of that the cluster answers for. Pure; times are
//! milliseconds of the run.
//!
//! Invariant: the cluster does not answer for time in which this process was stalled, in which the
//! client's own node failed its health check or its endpoint was out, or in which no two zones were
//! free of faults.

use std::collections::{BTreeMap, BTreeSet};

use tristream_checker::promises::Verdict;

use crate::load::call_log::{Experience, Failed};
use crate::plan::promises::SERVES;
use crate::run::applications::uses_endpoint;
use crate::run::judge::verdict;
use crate::run::observations::{Foreign, Subject, Trouble};
use crate::span::{Span, overlap, seconds};

/// The circumstances of a run.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) stalls: Vec<Span>,
    /// By node: when it was not known to pass its health check.
    pub(crate) unhealthy: BTreeMap<String, Vec<Span>>,
    pub(crate) troubles: Vec<Trouble>,
    /// Only `--load-only` has any.
    pub(crate) endpoint_outages: Vec<Span>,
}

impl Conditions {
    pub(crate) fn stalled(&self, span: &Span) -> u64 {
        self.stalls.iter().map(|stall| overlap(stall, span)).sum()
    }

    /// The longest wait of any client within `window`.
    pub(crate) fn longest_wait(&self, clients: &[Experience], window: &Span) -> u64 {
        let of_client = |client: &Experience| {
            let waits = client.waits.iter().filter(|wait| overlap(wait, window) > 0);
            let waits = waits.map(|wait| wait.start.max(window.start)..wait.end.min(window.end));
            waits.map(|wait| self.longest_part(&wait, self.unhealthy_for(client))).max()
        };
        clients.iter().filter_map(of_client).max().unwrap_or_default()
    }

    /// The calls that failed within each window, except at a node that failed its health check or
    /// during a stall.
    pub(crate) fn failed_calls(&self, clients: &[Experience], windows: &[Span]) -> Vec<u64> {
        let mut failures = Vec::from_iter(clients.iter().flat_map(|client| self.failures(client)));
        failures.sort_by_key(|failed| failed.span.end);

        let before = |ms: u64| failures.partition_point(|failed| failed.span.end < ms);
        let within =
            |window: &Span| &failures[before(window.start)..before(window.end.max(window.start))];
        windows.iter().map(|window| within(window).iter().map(|it| it.calls).sum()).collect()
    }

    /// The same for each of the faults. A call within several `windows` counts only for the fault
    /// that explains it best.
    pub(crate) fn failed_calls_by_fault(
        &self,
        clients: &[Experience],
        faults: &[Foreign],
        windows: &[Span],
    ) -> Vec<u64> {
        let mut counts = vec![0; faults.len()];
        for client in clients {
            for Failed { span: call, calls, .. } in self.failures(client) {
                let rows = (0..faults.len()).filter(|row| windows[*row].contains(&call.end));
                if let Some(row) = rows.max_by_key(|row| relevance(&faults[*row], client, call)) {
                    counts[row] += calls;
                }
            }
        }
        counts
    }

    fn failures<'a>(&self, client: &'a Experience) -> impl Iterator<Item = &'a Failed> {
        client.failures.iter().filter(move |Failed { span: call, .. }| {
            // A refused connection takes less than a millisecond.
            let call = call.start..call.end.max(call.start + 1);
            let mut excuses = self.unhealthy_for(client).iter().chain(&self.stalls);
            excuses.all(|excuse| overlap(excuse, &call) == 0)
        })
    }

    /// Checks each client that waited longer than `limit`, or that one of the `faults` could have
    /// kept waiting for so long.
    pub(crate) fn check(&self, clients: &[Experience], faults: &[Span], limit: u64) -> Verdict {
        let outages = self.outages();
        let mut checked = 0;
        let mut told = Vec::new();
        for client in clients {
            let mut excuses = [&outages, self.unhealthy_for(client)].concat();
            if uses_endpoint(&client.name) {
                excuses.extend_from_slice(&self.endpoint_outages);
            }
            let longest = |spans: &[Span]| {
                let long = spans.iter().filter(|span| span.end - span.start > limit);
                let parts = long.map(|span| (self.longest_part(span, &excuses), span.clone()));
                parts.filter(|(ms, _)| *ms > limit).max_by_key(|(ms, _)| *ms)
            };
            let worst = longest(&client.waits);
            checked += u64::from(worst.is_some() || longest(faults).is_some());
            told.extend(worst.map(|(ms, wait)| {
                let failed = client.failures.iter().rfind(|it| overlap(&it.span, &wait) > 0);
                let why = failed.map(|it| format!("; its last error: {}", it.why));
                let [ms, from, limit] = [ms, wait.start, limit].map(seconds);
                let why = why.unwrap_or_default();
                format!(
                    "{} was not served for {ms} after {from}, and the limit is {limit}{why}",
                    client.name
                )
            }));
        }
        verdict(SERVES, checked, told)
    }

    fn unhealthy_for(&self, client: &Experience) -> &[Span] {
        client.node.as_ref().and_then(|node| self.unhealthy.get(node)).map_or(&[], Vec::as_slice)
    }

    /// The times in which the faults are not confined to one zone.
    fn outages(&self) -> Vec<Span> {
        let changes = self.troubles.iter().flat_map(|it| [it.span.start, it.span.end]);
        let changes = Vec::from_iter(BTreeSet::from_iter(changes));
        let is_outage = |span: &Span| {
            let active =
                Vec::from_iter(self.troubles.iter().filter(|it| it.span.contains(&span.start)));
            let has_all = |zone: &String| active.iter().all(|it| it.zones.contains(zone));
            active.first().is_some_and(|first| !first.zones.iter().any(has_all))
        };
        changes.windows(2).map(|pair| pair[0]..pair[1]).filter(is_outage).collect()
    }

    /// The length of the longest part of `span` between the excuses, without its stalls.
    fn longest_part(&self, span: &Span, excuses: &[Span]) -> u64 {
        let mut excuses =
            Vec::from_iter(excuses.iter().filter(|it| overlap(it, span) > 0).cloned());
        excuses.sort_by_key(|excuse| excuse.start);
        excuses.push(span.end..span.end);
        let mut from = span.start;
        let mut longest = 0;
        for excuse in excuses {
            let part = from..excuse.start;
            longest = longest.max(overlap(&part, span).saturating_sub(self.stalled(&part)));
            from = from.max(excuse.end);
        }
        longest
    }
}

/// Ranks the faults that may have failed a call: one on the client's path, that was still active,
/// that was nearest to the client, and that began last.
fn relevance(fault: &Foreign, client: &Experience, call: &Span) -> impl Ord + use<> {
    let is_endpoint = fault.subject == Subject::Endpoint;
    let is_on_path = !is_endpoint || uses_endpoint(&client.name);
    let was_active = call.start <= fault.until_ms;
    (is_on_path, was_active, is_endpoint, fault.at_ms)
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn client(node: Option<&str>, wait: Span) -> [Experience; 1] {
        let name = "c".into();
        let node = node.map(Into::into);
        let failures = vec![Failed { span: wait.clone(), calls: 1, why: "500".into() }];
        [Experience { name, node, waits: vec![wait], failures }]
    }

    #[test]
    fn only_a_fault_that_outlasts_the_limit_tests_the_promise() {
        let check = |wait, fault| Conditions::default().check(&client(None, wait), &[fault], 1_000);
        assert!(check(0..900, 0..1_100).holds());
        assert_eq!(check(0..900, 0..900).checked, 0);
        let told =
            "c was not served for 1.2 s after 0.3 s, and the limit is 1.0 s; its last error: 500";
        assert_eq!(check(300..1_500, 0..900).told, [told]);
    }

    #[test]
    fn the_table_leaves_out_the_client_of_an_unhealthy_node() {
        let unhealthy = [("a".to_owned(), vec![10..80])].into();
        let conditions = Conditions { unhealthy, ..Conditions::default() };
        let row = |node| {
            let clients = client(node, 0..100);
            (
                conditions.longest_wait(&clients, &(5..200)),
                conditions.failed_calls(&clients, &[5..200])[0],
            )
        };
        assert_eq!([None, Some("b"), Some("a")].map(row), [(95, 1), (95, 1), (20, 0)]);
    }

    #[test]
    fn a_failed_call_counts_for_one_of_several_faults() {
        let faults = [(Subject::Node, 0, 90), (Subject::Endpoint, 10, 50), (Subject::Node, 20, 40)]
            .map(|(subject, at_ms, until_ms)| Foreign {
                subject,
                at_ms,
                until_ms,
                ..Foreign::default()
            });
        for (name, call, counts) in [
            ("native-0", 12..15, [1, 0, 0]),
            ("native-0", 25..45, [0, 0, 1]),
            ("endpoint-0", 25..45, [0, 1, 0]),
            ("endpoint-0", 60..65, [1, 0, 0]),
        ] {
            let clients = client(None, call).map(|it| Experience { name: name.into(), ..it });
            let windows = [0..99, 10..99, 20..99];
            assert_eq!(
                Conditions::default().failed_calls_by_fault(&clients, &faults, &windows),
                counts
            );
        }
    }

    #[test]
    fn an_outage_of_the_endpoint_excuses_only_its_clients_and_only_while_it_lasts() {
        let conditions = Conditions { endpoint_outages: vec![0..50], ..Conditions::default() };
        for (name, until, broken) in
            [("endpoint-0", 55, 0), ("endpoint-0", 70, 1), ("native-0", 55, 1)]
        {
            let clients = client(None, 0..until).map(|it| Experience { name: name.into(), ..it });
            assert_eq!(conditions.check(&clients, &[], 10).broken, broken, "{name} {until}");
        }
    }

    /// Compares the verdict with a clock that is advanced, held or reset in each millisecond.
    #[test]
    fn generated_waits_count_only_while_the_cluster_answers_for_them() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut broken = 0;

        for _ in 0..2_000 {
            let spans: [Span; 6] = std::array::from_fn(|_| {
                let start = rng.random_range(0..40);
                start..start + rng.random_range(0..40)
            });
            let [wait, stall, unhealthy, faults @ ..] = spans;
            let troubles = faults.map(|span| {
                let zones = ["a", "b", "c", "ab", "bc", "ac"].choose(&mut rng).unwrap();
                Trouble { span, zones: zones.chars().map(String::from).collect() }
            });
            let node = rng.random::<bool>().then_some("a");

            let mut clock = 0;
            let mut longest = 0;
            for ms in wait.clone() {
                let has_two_zones = ["a", "b", "c"].map(String::from).iter().any(|lost| {
                    troubles.iter().all(|it| !it.span.contains(&ms) || it.zones.contains(lost))
                });
                let counts = has_two_zones && !(node.is_some() && unhealthy.contains(&ms));
                clock = if counts { clock + u64::from(!stall.contains(&ms)) } else { 0 };
                longest = longest.max(clock);
            }

            let unhealthy = [("a".to_owned(), vec![unhealthy])].into();
            let conditions = Conditions {
                stalls: vec![stall],
                unhealthy,
                troubles: troubles.into(),
                ..Conditions::default()
            };
            let verdict = conditions.check(&client(node, wait.clone()), &[], 8);
            assert_eq!(verdict.broken > 0, longest > 8, "{wait:?} {node:?} {conditions:?}");
            broken += verdict.broken;
        }

        assert!((200..1_800).contains(&broken), "{broken}");
    }
}
