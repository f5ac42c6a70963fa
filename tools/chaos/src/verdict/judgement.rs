//! Judges every promise that a run against real nodes can test, and says why the others were not
//! tested.
//!
//! Invariant: the terminal and the HTML report get the same verdicts.

use std::time::Duration;

use tristream_checker::history::{History, with};
use tristream_checker::promises::Verdict;
use tristream_checker::report::SLOW_PERIOD;
use tristream_checker::rounds::Total;
use tristream_client::recording::{FaultKind, Note};

use crate::cluster::Cluster;
use crate::load::call_log::Experience;
use crate::load::slow_seconds::SlowSeconds;
use crate::plan::promises::{DURABLE, HEALS, Needs, PROMISES, SERVES};
use crate::plan::schedule::Plan;
use crate::port::Port;
use crate::run::applications::uses_endpoint;
use crate::run::fault_window::windows;
use crate::run::judge::{judge, verdict};
use crate::run::measures::Measures;
use crate::run::observations::{Foreign, foreign_windows};
use crate::run::observed::Observed;
use crate::run::outcome::Outcome;
use crate::run::pauses::Pauses;
use crate::run::reshards;
use crate::run::rounds::Checker;
use crate::span::{OPEN, Span};
use crate::verdict::availability::Conditions;
use crate::verdict::{Promise, Report, slow_periods, starvation};

/// All that the verdict knows of a run: its terms, and what it has observed.
pub(crate) struct Evidence<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) plan: &'a Plan,
    pub(crate) seed: u64,
    pub(crate) recover_within: Option<Duration>,
    pub(crate) observed: &'a Observed,
}

impl Report {
    /// The result of a run without load.
    pub(crate) fn of(run: &Evidence<'_>, outcome: Outcome) -> Report {
        let mut report = Report {
            storm_ms: outcome.storm_ms,
            interrupted: outcome.interrupted,
            errors: outcome.errors,
            not_healed: outcome.not_healed,
            foreign_faults: outcome.foreign_faults,
            deaths: outcome.deaths,
            watch: outcome.watch,
            load_only: matches!(run.plan, Plan::LoadOnly),
            inconclusive: outcome.inconclusive,
            load: outcome.throughput,
            ..Report::new(run.seed, run.cluster.durability, outcome.events)
        };
        report.failures.extend(outcome.failures);
        report
    }

    /// The result of a run under load.
    pub(crate) fn judged(
        run: &Evidence<'_>,
        mut outcome: Outcome,
        checker: &mut Checker,
    ) -> Report {
        let Checker { rounds, measures, .. } = &mut *checker;
        let consumers = Vec::from_iter(run.observed.consumers(run.cluster));
        with(&run.observed.history, |history| {
            measures.add(history, &rounds.window(OPEN), &consumers)
        });

        let starved = why_starved(run, &outcome);
        let clients = experiences(run, &mut outcome, measures);
        let slow = std::mem::take(&mut outcome.slow);
        let is_read = outcome.is_read;
        let mut report = Report::of(run, outcome);
        if report.load_only {
            report.add_slow_periods(run, &slow);
        }

        report.judge(run, &clients, checker, is_read, starved);
        if let Plan::Script(script) = run.plan {
            report.expected_breaches.clone_from(&script.expect.breaks);
        }
        if let Plan::Script(script) = run.plan
            && !report.interrupted
            && !run.observed.has_stopped_itself.get()
        {
            report.expectations = report.check_expectations(&script.expect);
        }
        report
    }

    fn add_slow_periods(&mut self, run: &Evidence<'_>, slow: &SlowSeconds) {
        for period in
            slow_periods::find(slow, &self.foreign_faults, &run.observed.monitor.borrow().stalls)
        {
            let id = format!("{SLOW_PERIOD}{}", period.at_ms);
            let what = period.what.clone();
            let begins = Note::FaultBegins {
                id: id.clone(),
                kind: FaultKind::Slow,
                zones: Vec::new(),
                what,
            };
            run.observed.note_at(period.at_ms, begins);
            run.observed.note_at(period.until_ms, Note::FaultEnds { id: id.clone() });
            self.foreign_faults.push(Foreign { id, ..period });
        }
    }

    /// Adds what the history and the clients show. `is_read` says whether every zone was read to
    /// its end.
    fn judge(
        &mut self,
        run: &Evidence<'_>,
        clients: &[Experience],
        checker: &mut Checker,
        is_read: bool,
        starved: Option<String>,
    ) {
        let Checker { rounds, measures, has_mismatch } = checker;
        let conditions = run.observed.monitor.borrow().conditions(&run.observed.whole_at.borrow());
        self.measure(&measures.pauses, &conditions, clients);
        self.silence_ms = measures.silence_ms.into();
        self.rounds = rounds.count() + 1;

        let served = self.availability(run, &conditions, clients);
        if let Some(why) = starved {
            self.excuse_slowness(run, served.as_ref(), why);
        }

        let has_rounds = rounds.count() > 0;
        let power_losses =
            if is_read || has_rounds { run.observed.power_losses.take() } else { Vec::new() };
        with(&run.observed.history, |history| {
            // Records that could not be read are not known to be lost.
            history.is_in_progress = has_rounds && !is_read;
            let mut verdicts = judge(history, run.cluster.durability, &power_losses);
            verdicts.extend(served);
            verdicts.push(verdict(HEALS, 1, self.not_healed.iter().cloned().collect()));

            let mut totals;
            (totals, self.losses) = rounds.finish(history, &verdicts, is_read);
            self.acked = self.losses.acked;
            self.unknown = rounds.unknown();
            self.reshards = reshards::done(history);

            // A range of records does not tell whether a power loss has taken from it.
            totals.retain(|it| !(*has_mismatch && it.promise == DURABLE && it.finding.broken == 0));
            self.add_promises(run, totals, history, is_read || has_rounds);
        });
    }

    /// The verdict on the clients' waits, if the run has a limit for them.
    fn availability(
        &mut self,
        run: &Evidence<'_>,
        conditions: &Conditions,
        clients: &[Experience],
    ) -> Option<Verdict> {
        let hits = self.events.iter().filter(|it| it.hit && it.kind.is_fault());
        let mut faults: Vec<Span> = hits.map(|it| it.at_ms..it.until_ms).collect();
        faults.extend(self.outages().map(|it| it.span()));

        let served = conditions.check(clients, &faults, run.recover_within?.as_millis() as u64);
        if served.broken > 0 && served.told.iter().all(|it| uses_endpoint(it)) {
            self.suspect_endpoint = run.cluster.endpoint.as_ref().map(Port::url);
        }
        Some(served)
    }

    /// A promise about time that fails has no verdict, because the cluster was starved.
    fn excuse_slowness(&mut self, run: &Evidence<'_>, served: Option<&Verdict>, why: String) {
        let mut skipped = run.observed.skipped.borrow_mut();
        if let Some(unhealed) = self.not_healed.take() {
            self.inconclusive = Some(format!("{why}, and the final checks failed: {unhealed}"));
            skipped.insert(HEALS, why.clone());
        }

        if served.is_some_and(|served| served.broken > 0) {
            self.suspect_endpoint = None;
            skipped.insert(SERVES, why.clone());
            self.starved = Some(why);
        }
    }

    /// Unless the history `is_judged`, the recording judges the records instead, because it knows
    /// how far its readers came.
    fn add_promises(
        &mut self,
        run: &Evidence<'_>,
        mut totals: Vec<Total>,
        history: &mut History,
        is_judged: bool,
    ) {
        for (name, needs) in PROMISES {
            let obstacle = run.observed.skipped.borrow().get(name).cloned();
            let is_tested = |it: &Total| {
                obstacle.is_none() && (it.finding.checked > 0 || needs == Needs::Nothing)
            };
            let Some(total) = totals.extract_if(.., |it| it.promise == name).find(is_tested) else {
                self.untested.insert(name, obstacle.unwrap_or_else(|| why_untested(needs, run)));
                continue;
            };
            if is_judged || needs != Needs::Nothing || name == HEALS {
                self.add(total, history);
            }
        }

        // At a lower durability, the loss of records that were already read has a verdict of its
        // own.
        if is_judged {
            for total in totals.into_iter().filter(|total| total.finding.broken > 0) {
                self.add(total, history);
            }
        }
    }

    /// Fills in the columns of each fault, and those of the whole run.
    fn measure(&mut self, pauses: &Pauses, conditions: &Conditions, clients: &[Experience]) {
        let windows = windows(&self.events);
        let failed = conditions.failed_calls(clients, &windows);
        for ((window, event), failed) in windows.iter().zip(&mut self.events).zip(failed) {
            event.pause_ms = Some(pauses.longest(window.start, event.until_ms, window.end));
            event.wait_ms = Some(conditions.longest_wait(clients, window));
            event.failed_calls = Some(failed);
            let failover = event.failover_ms.map_or(event.until_ms, |ms| event.at_ms + ms);
            event.stalled_ms = conditions.stalled(&(event.at_ms..failover));
        }
        let windows = foreign_windows(&self.foreign_faults, &self.events);
        let failed = conditions.failed_calls_by_fault(clients, &self.foreign_faults, &windows);
        for ((window, fault), failed) in windows.iter().zip(&mut self.foreign_faults).zip(failed) {
            fault.pause_ms = Some(pauses.longest(window.start, fault.until_ms, window.end));
            fault.wait_ms = Some(conditions.longest_wait(clients, window));
            fault.failed_calls = Some(failed);
        }

        let whole = 0..OPEN;
        self.wait_ms = Some(conditions.longest_wait(clients, &whole));
        self.failed_calls = conditions.failed_calls(clients, &[whole]).pop();
    }

    fn add(&mut self, Total { promise, finding, told }: Total, history: &mut History) {
        self.note_extent(promise, &finding);
        let holds = finding.broken == 0 && finding.checked > 0;
        self.promises.push(Promise { promise, holds, checked: finding.checked, told });
        history.note(Note::Judged(finding));
    }
}

/// With `--load-only`, a slow put may be the effect of a fault that no probe has met.
fn why_starved(run: &Evidence<'_>, outcome: &Outcome) -> Option<String> {
    if matches!(run.plan, Plan::LoadOnly) {
        return None;
    }

    let monitor = run.observed.monitor.borrow();
    let injected = monitor.own.iter().map(|own| own.trouble.span.clone());
    let ended = outcome.events.iter().map(|event| event.at_ms..event.until_ms);
    let foreign = outcome.foreign_faults.iter().map(|fault| fault.onset_ms()..fault.until_ms);
    let faults = Vec::from_iter(injected.chain(ended).chain(foreign));
    starvation::find(&outcome.producers, &faults, &run.observed.whole_at.borrow(), &monitor.stalls)
}

/// What the producers and the consumers have gone through.
fn experiences(
    run: &Evidence<'_>,
    outcome: &mut Outcome,
    measures: &mut Measures,
) -> Vec<Experience> {
    let mut all = std::mem::take(&mut outcome.producers);
    for name in run.observed.consumers(run.cluster) {
        let mut waits = measures.deliveries.remove(name).unwrap_or_default();
        // Nobody can be sent a record that a lower durability has lost.
        waits.retain(|wait| wait.end < OPEN || run.cluster.durability.is_full());
        for wait in &mut waits {
            wait.end = wait.end.min(outcome.readers_end_ms.max(wait.start));
        }
        all.push(Experience { name: name.to_owned(), waits, ..Experience::default() });
    }

    for client in &mut all {
        client.node = run.cluster.node_of_client(&client.name);
    }
    all
}

fn why_untested(needs: Needs, run: &Evidence<'_>) -> String {
    match needs {
        Needs::Other(why) => why.to_owned(),
        Needs::Client(name) if let Some(why) = run.observed.skipped.borrow().get(name) => {
            why.clone()
        }
        _ => "nothing happened that could break it".to_owned(),
    }
}
