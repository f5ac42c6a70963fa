//! Judges every promise that a run against real nodes can test, and says why the others were not
//! tested.
//!
//! Invariant: the terminal and the HTML report get the same verdicts.

use std::collections::BTreeSet;

use tristream_checker::history::{Event, History, RecordId, with};
use tristream_checker::losses::{self, Losses};
use tristream_checker::promises::{self, Verdict};
use tristream_checker::report::SLOW_PERIOD;
use tristream_client::recording::{FaultKind, Note};

use crate::load::producers::Experience;
use crate::plan::fault::Action;
use crate::plan::promises::{DURABLE, HEALS, Needs, PROMISES};
use crate::plan::schedule::Plan;
use crate::port::Port;
use crate::run::applications::{is_producer, uses_endpoint};
use crate::run::fault_window::windows;
use crate::run::observations::foreign_windows;
use crate::run::outcome::Outcome;
use crate::run::{Run, reshards};
use crate::span::{OPEN, Span};
use crate::verdict::availability::Conditions;
use crate::verdict::pauses::Pauses;
use crate::verdict::{Report, slow_periods, verdict};

/// A power loss tests the acknowledgments of this time around it.
const AT_RISK_MS: u64 = 1_000;

fn of_history(history: &History) -> Vec<Verdict> {
    let further = [
        promises::tips_are_fresh::check,
        promises::iterators_begin_as_asked::check,
        promises::tables_are_linearizable::check,
        promises::groups_deliver_in_order::check,
        promises::batches_repeat_whole::check,
        promises::old_epochs_are_fenced::check,
        promises::three_copies_again::check,
    ];
    promises::judge(history).into_iter().chain(further.map(|check| check(history))).collect()
}

/// The records that were acknowledged around a power loss survive only if they were on disks.
fn durability(history: &History, survival: &Verdict, power_losses: &[u64]) -> Verdict {
    let is_at_risk = |at: u64| power_losses.iter().any(|loss| loss.abs_diff(at) <= AT_RISK_MS);
    // A call may return long after its first records were acknowledged, so the time of the call
    // counts too.
    let mut sent = BTreeSet::<&RecordId>::new();
    let mut at_risk = Vec::new();
    for (at, event) in history.timed() {
        match (event, is_at_risk(at.as_millis() as u64)) {
            (Event::Sent(id), true) => sent.extend([id]),
            (Event::Acked(id, position), is_near) if is_near || sent.contains(id) => {
                at_risk.push((id, position))
            }
            _ => {}
        }
    }
    let lost = at_risk.iter().filter(|(id, _)| survival.records.contains(id));
    let told = lost
        .clone()
        .take(3)
        .map(|(_, at)| format!("{at} was acked before two disks had it, and a power loss took it"));
    Verdict {
        records: lost.clone().map(|(id, _)| **id).collect(),
        broken: lost.count() as u64,
        ..verdict(DURABLE, at_risk.len() as u64, told.collect())
    }
}

impl Report {
    /// The result of a run without load.
    pub(crate) fn of(run: &Run<'_>, outcome: Outcome) -> Report {
        let mut report = Report {
            storm_ms: outcome.storm_ms,
            interrupted: outcome.interrupted,
            errors: outcome.errors,
            not_healed: outcome.not_healed,
            foreign_faults: outcome.foreign_faults,
            deaths: outcome.deaths,
            watch: outcome.watch,
            load_only: run.is_load_only(),
            inconclusive: outcome.inconclusive,
            ..Report::new(run.seed, run.cluster.durability, outcome.events)
        };
        report.failures.extend(outcome.failures);
        report
    }

    /// The result of a run under load.
    pub(crate) fn judged(run: &Run<'_>, mut outcome: Outcome) -> Report {
        let clients = std::mem::take(&mut outcome.clients);
        let is_read = outcome.is_read;
        let mut report = Report::of(run, outcome);
        if report.load_only {
            report.add_slow_periods(run, &clients);
        }
        report.judge(run, &clients, is_read);
        if let Plan::Script(script) = &run.plan
            && !report.interrupted
        {
            report.expectations = report.check_expectations(&script.expect);
        }
        report
    }

    fn add_slow_periods(&mut self, run: &Run<'_>, clients: &[Experience]) {
        let producers = clients.iter().filter(|client| is_producer(&client.name));
        let puts = producers.flat_map(|producer| producer.waits.clone()).collect();
        for period in slow_periods::find(puts, &self.foreign_faults, &run.monitor.borrow().stalls) {
            let id = format!("{SLOW_PERIOD}{}", period.at_ms);
            let what = period.what.clone();
            let begins = Note::FaultBegins {
                id: id.clone(),
                kind: FaultKind::Slow,
                zones: Vec::new(),
                what,
            };
            run.note_at(period.at_ms, begins);
            run.note_at(period.until_ms, Note::FaultEnds { id });
            self.foreign_faults.push(period);
        }
    }

    /// Adds what the history and the clients show. `is_read` says whether every zone was read to
    /// its end.
    fn judge(&mut self, run: &Run<'_>, clients: &[Experience], is_read: bool) {
        let level = run.cluster.durability;
        let conditions = run.monitor.borrow().conditions(&run.whole_at.borrow());
        with(&run.history, |history| {
            self.losses = Losses::of(history, level);
            self.reshards = reshards::done(history);
            self.acked = history.acked();
            self.unknown = history.unknown();
            self.silence_ms = history.longest_silence(None).as_millis();
            self.measure(&Pauses::of(history), &conditions, clients);

            let mut verdicts = losses::verdicts(history, level, of_history);
            let hits = || self.events.iter().filter(|it| it.hit && it.kind != Action::Split);
            // A node that keeps its power may hide an early acknowledgment, so such a fault can
            // only show a violation.
            let [everywhere, anywhere] = [false, true].map(|takes_any| {
                let losses = hits().filter(|it| it.kind.cuts_power() && is_read);
                let times = losses.filter(|it| it.is_everywhere || takes_any).map(|it| it.at_ms);
                durability(history, &verdicts[0], &Vec::from_iter(times))
            });
            verdicts.push(if anywhere.broken > 0 { anywhere } else { everywhere });
            let mut faults: Vec<Span> = hits().map(|it| it.at_ms..it.until_ms).collect();
            faults.extend(self.outages().map(|it| it.span()));
            let limit = run.recover_within.map(|limit| limit.as_millis() as u64);
            let served = limit.map(|limit| conditions.check(clients, &faults, limit));
            if served
                .as_ref()
                .is_some_and(|it| it.broken > 0 && it.told.iter().all(|it| uses_endpoint(it)))
            {
                self.suspect_endpoint = run.cluster.endpoint.as_ref().map(Port::url);
            }
            verdicts.extend(served);
            verdicts.push(verdict(HEALS, 1, self.not_healed.iter().cloned().collect()));
            for (name, needs) in PROMISES {
                let obstacle = run.skipped.borrow().get(name).cloned();
                let is_tested = |it: &Verdict| {
                    obstacle.is_none() && (it.checked > 0 || needs == Needs::Nothing)
                };
                let Some(verdict) =
                    verdicts.extract_if(.., |it| it.promise == name).find(is_tested)
                else {
                    self.untested
                        .insert(name, obstacle.unwrap_or_else(|| why_untested(needs, run)));
                    continue;
                };
                // Records that could not be read are not known to be lost, so the recording judges
                // them instead.
                if is_read || needs != Needs::Nothing || name == HEALS {
                    self.add(verdict, history);
                }
            }
            // At a lower durability, the loss of records that were already read has a verdict of
            // its own.
            if is_read {
                for verdict in verdicts {
                    self.add(verdict, history);
                }
            }
        });
    }

    /// Fills in the columns of each fault, and those of the whole run.
    fn measure(&mut self, pauses: &Pauses, conditions: &Conditions, clients: &[Experience]) {
        for (window, event) in windows(&self.events).iter().zip(&mut self.events) {
            event.pause_ms = Some(pauses.longest(window.start, event.until_ms, window.end));
            event.wait_ms = Some(conditions.longest_wait(clients, window));
            event.failed_calls = Some(conditions.failed_calls(clients, window));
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
        self.wait_ms = Some(conditions.longest_wait(clients, &(0..OPEN)));
        self.failed_calls = Some(conditions.failed_calls(clients, &(0..OPEN)));
    }

    fn add(&mut self, verdict: Verdict, history: &mut History) {
        let finding = verdict.finding(|id| history.name(id));
        self.note_extent(verdict.promise, &finding);
        history.note(Note::Judged(finding));
        self.promises.push(verdict.into());
    }
}

fn why_untested(needs: Needs, run: &Run<'_>) -> String {
    match needs {
        Needs::Other(why) => why.to_owned(),
        Needs::Client(name) if let Some(why) = run.skipped.borrow().get(name) => why.clone(),
        _ => "nothing happened that could break it".to_owned(),
    }
}
