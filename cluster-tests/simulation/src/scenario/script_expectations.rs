//! Whether the faults of a script hit, and its expectations came true.
//!
//! Waits and failed calls are those of the native producers. The other simulated clients call
//! random nodes, whatever their health is.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tristream_checker::history::{self, History};
use tristream_checker::promises::Verdict;
use tristream_checker::recording::FaultNote;
use tristream_faults::script::{Event, Expect};

use crate::board::Board;

/// What an event did. Times are from the start of the simulation.
pub(crate) struct Outcome {
    pub(super) event: Event,
    pub(super) what: String,
    pub(super) at_ms: u64,
    pub(super) until_ms: u64,
    pub(super) hit: bool,
    pub(super) failover_ms: Option<u64>,
    /// The length of the history when it was requested.
    after: usize,
}

impl Outcome {
    pub(super) fn new(event: Event, what: String, requested_ms: u64, board: &Board) -> Outcome {
        let at_ms = requested_ms + event.notice().as_millis() as u64;
        let after = board.with_history(|history| history.moment());
        Outcome { event, what, at_ms, until_ms: at_ms, hit: true, failover_ms: None, after }
    }

    pub(crate) fn note(&self) -> FaultNote {
        let at = Duration::from_millis(self.at_ms) - self.event.notice();
        FaultNote { after: self.after, at, what: self.what.clone() }
    }
}

/// One violation for each fault that did not hit, and each expectation that was not met.
pub(crate) fn unmet(
    script: &Expect,
    outcomes: &[Outcome],
    history: &History,
    verdicts: &[Verdict],
) -> Vec<String> {
    let mut unmet = Vec::new();
    if outcomes.is_empty() {
        return unmet;
    }

    let puts = Puts::of(history);
    for outcome in outcomes {
        let Outcome { event, what, .. } = outcome;
        if !outcome.hit {
            unmet.push(format!("\"{what}\" did not hit"));
        }

        let of_script = event.kind().and(script.new_leader_within);
        if let Some(limit) = event.expect.new_leader_within.or(of_script)
            && outcome.failover_ms.is_none_or(|ms| ms > limit)
        {
            unmet.push(format!("no new leaders within {limit} ms of \"{what}\""));
        }

        // The effects of a fault count until the first one that begins after its end.
        let next =
            outcomes.iter().map(|other| other.at_ms).filter(|at| *at > outcome.until_ms).min();
        let missed = puts.unmet(&event.expect, outcome.at_ms..next.unwrap_or(u64::MAX));
        unmet.extend(missed.iter().map(|words| format!("{words} during \"{what}\"")));
    }
    unmet.extend(puts.unmet(script, 0..u64::MAX));

    let reshards = outcomes.iter().filter(|outcome| outcome.event.kind().is_none()).count();
    if let Some(least) = script.reshards
        && reshards < least
    {
        unmet.push(format!("{reshards} reshards instead of {least}"));
    }

    // A promise that is broken is a violation by itself.
    for name in &script.holds {
        if !verdicts.iter().any(|verdict| verdict.promise == name && verdict.checked > 0) {
            unmet.push(format!("the simulation did not test {name}"));
        }
    }

    for name in &script.breaks {
        if !verdicts.iter().any(|verdict| verdict.promise == name && verdict.broken > 0) {
            unmet.push(format!("{name} is not broken"));
        }
    }

    unmet.iter().map(|words| format!("scenario_expectations BROKEN: {words}")).collect()
}

/// What the producers experienced, in milliseconds.
#[derive(Default)]
struct Puts<'a> {
    /// From a producer's first call after an acknowledgment to its next acknowledgment.
    waits: Vec<Range<u64>>,
    /// The end and the producer of each call that failed.
    failures: BTreeSet<(u64, &'a str)>,
}

impl Puts<'_> {
    fn of(history: &History) -> Puts<'_> {
        use history::Fact::{Acked, Refused, Sent, Unknown};

        let mut puts = Puts::default();
        let mut waiting = BTreeMap::new();
        for (at, event) in history.timed() {
            let (Sent(id) | Acked(id, _) | Refused(id, _) | Unknown(id, _)) = event else {
                continue;
            };
            let producer = history[id].sender.as_str();
            if !producer.starts_with("native-") {
                continue;
            }

            let since = *waiting.entry(producer).or_insert(at);
            if let Acked(..) = event {
                waiting.remove(producer);
                puts.waits.push(since..at);
            } else if let Refused(..) | Unknown(..) = event {
                puts.failures.insert((at, producer));
            }
        }
        puts
    }

    fn unmet(&self, expect: &Expect, window: Range<u64>) -> Vec<String> {
        let mut unmet = Vec::new();

        let overlap = |wait: &Range<u64>| {
            wait.end.min(window.end).saturating_sub(wait.start.max(window.start))
        };
        let longest = self.waits.iter().map(overlap).max().unwrap_or_default();
        if let Some(limit) = expect.longest_wait
            && longest > limit
        {
            unmet.push(format!("a wait of {longest} ms instead of at most {limit}"));
        }

        let failed = self.failures.iter().filter(|(at, _)| window.contains(at)).count() as u64;
        if let Some(most) = expect.failed_calls
            && failed > most
        {
            unmet.push(format!("{failed} failed calls instead of at most {most}"));
        }
        unmet
    }
}
