//! Whether the expectations of a scenario came true. Pure.

use tristream_faults::script::Expect;

use crate::run::fault_window::{Injected, windows};
use crate::run::observations::{Death, Foreign};
use crate::span::{OPEN, Span, overlap, seconds};
use crate::verdict::{Expectation, Report};

/// Adds expectations to `all`. They count as met if there is an excuse.
fn noting(all: &mut Vec<Expectation>, excuse: Option<&str>) -> impl FnMut(bool, String, String) {
    move |met, expected, mut observed| {
        if !met && let Some(excuse) = excuse {
            observed += &format!(", which {excuse} excuses");
        }
        all.push(Expectation {
            name: expected.clone(),
            expected,
            observed,
            met: met || excuse.is_some(),
        });
    }
}

impl Report {
    /// A scenario's limits do not apply while somebody else adds faults to it, nor to a cluster
    /// that cannot carry the load.
    fn excuse(&self, window: &Span) -> Option<&'static str> {
        if self.is_disturbed(window) {
            return Some("a foreign fault");
        }
        self.overload().map(|_| "the overload")
    }

    /// Whether somebody else is known to have injected a harmful fault, or to have killed a node,
    /// within `window`.
    fn is_disturbed(&self, window: &Span) -> bool {
        let injected =
            self.foreign_faults.iter().filter(|it| it.silent.is_none() && !it.zones.is_empty());
        let killed = self.deaths.iter().filter(|it| it.allowed).map(Death::span);
        injected.map(Foreign::span).chain(killed).any(|span| overlap(&span, window) > 0)
    }

    /// Checks these expectations of a script, and those of each of its events.
    pub(crate) fn check_expectations(&self, script: &Expect) -> Vec<Expectation> {
        let mut all = Vec::new();
        for ((event, window), number) in self.events.iter().zip(windows(&self.events)).zip(1..) {
            let Injected { expect, what, at_ms, failover_ms, stalled_ms, .. } = event;
            let mut of_event = Vec::new();
            let mut note = noting(&mut of_event, self.excuse(&window));
            let during = format!(" during \"{what}\" at {}", seconds(*at_ms));

            let of_script = if event.kind.is_fault() { script.new_leader_within } else { None };
            if let Some(limit) = expect.new_leader_within.or(of_script) {
                let (met, observed) = match failover_ms.map(|ms| ms.saturating_sub(*stalled_ms)) {
                    Some(ms) => (ms <= limit, format!("{ms} ms")),
                    None if *stalled_ms > 0 => {
                        (true, "unknown, because this command was stalled".into())
                    }
                    None => (false, "none".to_owned()),
                };
                note(met, format!("new leaders within {limit} ms"), observed);
            }
            check_clients(expect, event.wait_ms, event.failed_calls, note);

            all.extend(of_event.into_iter().map(|it| Expectation {
                name: format!("{} during fault {number}", it.name),
                expected: it.expected + &during,
                ..it
            }));
        }

        let excuse = self.excuse(&(0..OPEN));
        check_clients(script, self.wait_ms, self.failed_calls, noting(&mut all, excuse));

        let mut note = noting(&mut all, None);
        if let Some(least) = script.reshards {
            note(
                self.reshards >= least,
                format!("{least} or more reshards"),
                self.reshards.to_string(),
            );
        }

        for name in &script.holds {
            let (met, observed) = match self.promises.iter().find(|it| it.promise == name) {
                Some(promise) if promise.holds => (true, "it does"),
                Some(promise) if promise.checked > 0 => (false, "it is broken"),
                _ => (false, "it was not tested"),
            };
            note(met, format!("that {name} holds"), observed.to_owned());
        }

        for name in &script.breaks {
            let (met, observed) = match self.promises.iter().find(|it| it.promise == name) {
                Some(promise) if promise.holds => (false, "it holds"),
                Some(promise) if promise.checked > 0 => (true, "it is"),
                _ => (false, "it was not tested"),
            };
            note(met, format!("that {name} is broken"), observed.to_owned());
        }

        drop(note);
        all
    }
}

fn check_clients(
    expect: &Expect,
    wait_ms: Option<u64>,
    failed_calls: Option<u64>,
    mut note: impl FnMut(bool, String, String),
) {
    if let Some((limit, ms)) = expect.longest_wait.zip(wait_ms) {
        note(ms <= limit, format!("no wait above {limit} ms"), format!("{ms} ms"));
    }
    if let Some((most, calls)) = expect.failed_calls.zip(failed_calls) {
        note(calls <= most, format!("at most {most} failed calls"), calls.to_string());
    }
}

#[cfg(test)]
mod tests {
    use tristream_faults::Kind;

    use serde_json::{Value, json};

    use super::*;
    use crate::plan::fault::Action;
    use crate::run::judge::verdict;

    fn met(of_script: &Value, of_event: &Value, failover_ms: Option<u64>) -> Vec<bool> {
        let expect = serde_json::from_value(of_event.clone()).unwrap();
        let wait_ms = Some(700);
        let failed_calls = Some(1);
        let event = Injected {
            expect,
            failover_ms,
            wait_ms,
            failed_calls,
            ..Injected::new(Action::Fault(Kind::Kill), "", 0..1)
        };
        let mut report = Report::new(1, Default::default(), vec![event]);
        report.wait_ms = Some(900);
        report.failed_calls = Some(2);
        report.reshards = 3;
        let verdicts =
            [verdict("ranges_tile", 1, vec![]), verdict("order_per_key", 1, vec!["no".into()])];
        report.promises = verdicts.map(Into::into).into();
        report
            .check_expectations(&serde_json::from_value(of_script.clone()).unwrap())
            .iter()
            .map(|it| it.met)
            .collect()
    }

    #[test]
    fn each_expectation_fails_just_beyond_its_limit() {
        let none = json!({});
        for (name, meets, misses) in [
            ("new_leader_within", 500, 499),
            ("longest_wait", 900, 899),
            ("failed_calls", 2, 1),
            ("reshards", 3, 4),
        ] {
            assert_eq!(
                [meets, misses].map(|it| met(&json!({name: it}), &none, Some(500))),
                [[true], [false]]
            );
        }
        for (name, meets) in
            [("new_leader_within", 500), ("longest_wait", 700), ("failed_calls", 1)]
        {
            assert_eq!(
                [meets, meets - 1].map(|it| met(&none, &json!({name: it}), Some(500))),
                [[true], [false]]
            );
        }
        assert_eq!(met(&json!({"new_leader_within": 9_000}), &none, None), [false]);
        let holds = json!({"holds": ["ranges_tile", "order_per_key", "tips_are_fresh"]});
        assert_eq!(met(&holds, &none, None), [true, false, false]);
        let breaks = json!({"breaks": ["ranges_tile", "order_per_key", "tips_are_fresh"]});
        assert_eq!(met(&breaks, &none, None), [false, true, false]);
    }
}
