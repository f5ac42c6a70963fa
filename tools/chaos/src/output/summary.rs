//! The result of a run as a terminal shows it.
//!
//! Invariant: the last line claims no more than was tested.

use std::fmt;

use tristream_checker::promises::extent;
use tristream_cli::screen;

use crate::output::story_in_words;
use crate::plan::promises::{HEALS, PROMISES};
use crate::run::fault_window::windows;
use crate::run::observations::Subject;
use crate::span::{overlap, seconds};
use crate::verdict::{Expectation, Promise, Report};

impl Report {
    /// Prints it to standard output.
    pub fn print(&self, as_json: bool) -> anyhow::Result<()> {
        let mut json = serde_json::to_value(self)?;
        json["clean"] = self.is_clean().into();
        match screen::line(if as_json { json.to_string() } else { self.to_string() }) {
            // The exit status must still give the verdict.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
            printed => Ok(printed?),
        }
    }

    fn table(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |ms: Option<u64>| ms.map_or("-".to_owned(), seconds);
        let row = |[at, hit, leaders, pause, wait, failed, what]: [&str; 7]| match self.watch {
            Some(_) => format!("{at:>8}  {hit:<3}  {leaders:>11}  {pause:>15}  {what}"),
            None => format!(
                "{at:>8}  {hit:<3}  {leaders:>11}  {pause:>13}  {wait:>12}  {failed:>12}  {what}"
            ),
        };

        let mut rows = Vec::new();
        for (it, window) in self.events.iter().zip(windows(&self.events)) {
            let times = [Some(it.at_ms), it.failover_ms, it.gap_ms.or(it.pause_ms), it.wait_ms];
            let [at, leaders, pause, wait] = times.map(time);
            let hit = if it.hit { "yes" } else { "NO" };
            let failed = it.failed_calls.map_or("-".to_owned(), |calls| calls.to_string());
            let mut foreign = self.foreign_faults.iter();
            let is_shared = foreign.any(|other| overlap(&other.span(), &window) > 0);
            let what = format!("{}{}", it.what, if is_shared { " *" } else { "" });
            rows.push((it.at_ms, row([&at, hit, &leaders, &pause, &wait, &failed, &what])));
        }

        for it in &self.foreign_faults {
            let times = [Some(it.at_ms), it.failover_ms, it.gap_ms.or(it.pause_ms), it.wait_ms];
            let [at, leaders, pause, wait] = times.map(time);
            let failed = it.failed_calls.map_or("-".to_owned(), |calls| calls.to_string());
            let until = if it.ended { seconds(it.until_ms) } else { "the end".to_owned() };
            let what = if self.load_only {
                format!("{}, until {until}", it.what)
            } else {
                format!("FOREIGN, until {until}: {}", it.what)
            };
            let at = match it.precision_ms {
                _ if it.subject == Subject::Clients => at,
                Some(_) => format!("~{at}"),
                None => format!("<{at}"),
            };
            let is_out = it.silent.is_some() || it.subject == Subject::Endpoint;
            let hit = if is_out { "yes" } else { "-" };
            rows.push((it.at_ms, row([&at, hit, &leaders, &pause, &wait, &failed, &what])));
        }

        rows.sort_by_key(|(at_ms, _)| *at_ms);
        let pause = if self.watch.is_some() { "GAP IN ARRIVALS" } else { "LONGEST PAUSE" };
        writeln!(
            f,
            "\n{}",
            row(["AT", "HIT", "NEW LEADERS", pause, "LONGEST WAIT", "FAILED CALLS", "FAULT"])
        )?;
        rows.iter().try_for_each(|(_, row)| writeln!(f, "{row}"))?;

        let probed = self.foreign_faults.iter().filter(|it| it.subject != Subject::Clients);
        if let Some(ms) = probed.filter_map(|it| it.precision_ms).max() {
            writeln!(
                f,
                "~ A probe observed this start. The fault may have begun up to {ms} ms earlier."
            )?;
        }
        if self.foreign_faults.iter().any(|it| it.precision_ms.is_none()) {
            writeln!(
                f,
                "< The node reported it at this time. The fault may have begun seconds earlier."
            )?;
        }
        if !self.foreign_faults.is_empty() && !self.load_only {
            writeln!(
                f,
                "warning: this run did not cause the FOREIGN faults, and the rows with * include \
                 their effects."
            )?;
        }
        writeln!(f)
    }

    /// The line about a promise, with the extent of its breaches.
    pub(crate) fn ruling(&self, promise: &Promise) -> String {
        let Promise { promise: name, checked, .. } = promise;
        match self.affected_records.get(name).zip(self.failed_checks.get(name)) {
            Some((records, failed)) => {
                format!("{name:<24} BROKEN: {}", extent(*records, *failed, *checked))
            }
            None => promise.to_string(),
        }
    }

    fn verdicts(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for promise in self.promises.iter().filter(|it| it.promise != HEALS) {
            let name = promise.promise;
            writeln!(f, "{}", self.ruling(promise))?;

            let lines: Vec<String> = match self.stories.get(name) {
                _ if self.is_explained(name) => continue,
                Some(stories) => stories.iter().flat_map(story_in_words).collect(),
                None => promise.told.iter().map(|told| format!("    {told}")).collect(),
            };
            lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        }

        match &self.not_healed {
            None if self.untested.contains_key(HEALS) => {}
            None => writeln!(f, "{HEALS:<24} holds")?,
            Some(why) => writeln!(f, "{HEALS:<24} BROKEN: {why}")?,
        }
        self.untested
            .iter()
            .try_for_each(|(name, why)| writeln!(f, "{name:<24} not tested: {why}"))?;
        writeln!(f)?;

        for Expectation { expected, observed, met, .. } in &self.expectations {
            writeln!(
                f,
                "expected {expected}: {} ({observed})",
                if *met { "met" } else { "NOT MET" }
            )?;
        }
        if self.expectations.is_empty() { Ok(()) } else { writeln!(f) }
    }

    /// What `--load-only` has found, as the subject and the verb of a sentence.
    fn observed(&self) -> String {
        let count = |subject| self.foreign_faults.iter().filter(|it| it.subject == subject).count();
        let (outages, verb) = match self.outages().count() + count(Subject::Endpoint) {
            0 => ("no outage".to_owned(), "was"),
            1 => ("1 outage".to_owned(), "was"),
            count => (format!("{count} outages"), "were"),
        };
        match count(Subject::Clients) {
            0 => format!("{outages} {verb}"),
            1 => format!("{outages} and 1 slow period were"),
            count => format!("{outages} and {count} slow periods were"),
        }
    }

    pub(crate) fn conclusion(&self) -> String {
        let lost = self.losses.lost;
        let durability = self.losses.durability;
        let tested = self.promises.iter().filter(|it| it.checked > 0);
        let tested =
            tested.filter(|it| PROMISES.iter().any(|(name, _)| *name == it.promise)).count();
        let tested = format!("{tested} of {} promises were tested", PROMISES.len());
        let checked = match &self.watch {
            Some(watch) => watch.conclusion(),
            None if self.promises.is_empty() => "No records were checked (see --watch).".to_owned(),
            None => format!("{tested}."),
        };
        let hit = self.events.iter().filter(|it| it.hit).count();
        let all = self.events.len();
        let cause = if self.is_clean() {
            if self.load_only {
                let observed = self.observed();
                return format!("PASSED: {observed} observed, and {tested} and held.");
            }
            if all == 0 {
                return "No fault was injected.".into();
            }

            if self.interrupted {
                format!("INTERRUPTED: {hit} of {all} faults had hit, and nothing was found wrong")
            } else if self.promises.is_empty() {
                "DONE: every fault hit, and the cluster recovered".into()
            } else if !self.expected_breaches.is_empty() {
                let broken = self.expected_breaches.join(", ");
                format!("PASSED: every fault hit, and the script rightly expects to break {broken}")
            } else {
                return format!("PASSED: every fault hit, and {tested} and held.");
            }
        } else if self.is_sound()
            && let Some(why) = self.overload()
        {
            return format!("OVERLOADED: {why}. All the same, {tested} and held.");
        } else if let Some(why) = self.why_undecided() {
            return format!("INCONCLUSIVE: {why}.");
        } else if self.losses.lost > 0 && !durability.is_full() && !self.has_failed() {
            let others =
                if self.has_only_lost() { "" } else { ", and further promises were broken" };
            format!("FAILED: {durability} lost {lost} of the acknowledged records{others}")
        } else if self.deaths.iter().any(|it| !it.allowed) && !self.has_evidence() {
            "FAILED: a node was lost without a fault".into()
        } else if self.has_unexplained_violation() {
            "FAILED: a promise was broken".into()
        } else if self.has_failed() {
            "FAILED: the test could not be completed".into()
        } else if self.has_unmet_expectation() {
            "FAILED: an expectation was not met".into()
        } else {
            "FAILED: the run could not show a promise".into()
        };

        format!("{cause}. {checked}")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, acked, unknown, errors, reshards, .. } = self;
        self.table(f)?;
        if let Some(costs) = &self.costs {
            writeln!(f, "{}\n", costs.lines().join("\n"))?;
        }
        self.verdicts(f)?;
        self.watch.iter().try_for_each(|watch| writeln!(f, "{watch}"))?;
        if let Some(failed) = self.failed_calls {
            self.load.iter().try_for_each(|load| writeln!(f, "{load}"))?;
            if !self.is_sound()
                && let Some(why) = self.overload()
            {
                writeln!(f, "overloaded: {why}")?;
            }
            if self.rounds > 1 {
                writeln!(f, "checked in {} rounds", self.rounds)?;
            }

            let excused = (*errors as u64).saturating_sub(failed);
            writeln!(
                f,
                "{acked} records acked, {unknown} outcomes unknown, {errors} calls failed ({excused} \
                 at unhealthy nodes), {reshards} reshards, seed {seed}"
            )?;
            if self.inconclusive.is_none() {
                writeln!(f, "{}", self.losses)?;
            }
        }
        if let Some(url) = &self.suspect_endpoint {
            writeln!(
                f,
                "Only clients of {url} waited too long, so check that endpoint first. It must pass \
                 on every operation, and close the connections of a node that fails /readyz?node."
            )?;
        }
        self.failures.iter().try_for_each(|failure| writeln!(f, "FAILED: {failure}"))?;
        for (name, path) in [("history", &self.history), ("report", &self.report)] {
            path.iter().try_for_each(|path| writeln!(f, "{name}: {}", path.display()))?;
        }
        f.write_str(&self.conclusion())
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match (self.holds, self.checked) {
            (true, _) => "holds:",
            (false, 0) => "NOT SHOWN:",
            (false, _) => "BROKEN: one or more of",
        };
        write!(f, "{:<24} {word} {} checked", self.promise, self.checked)
    }
}

#[cfg(test)]
mod tests {
    use tristream_faults::Kind;

    use tristream_checker::recording::{Case, Ruling};

    use super::*;
    use crate::plan::fault::Action;
    use crate::plan::promises::SURVIVE;
    use crate::run::fault_window::Injected;

    fn report(hits: [bool; 2], ruling: Ruling) -> Report {
        let events =
            hits.map(|hit| Injected { hit, ..Injected::new(Action::Fault(Kind::Kill), "", 0..0) });
        let case =
            Case { promise: SURVIVE, ruling, checked: 7, broken: 0, note: None, stories: vec![] };
        Report {
            promises: vec![(&case).into()],
            ..Report::new(1, Default::default(), events.into())
        }
    }

    #[test]
    fn an_interrupted_run_has_not_passed() {
        let event = Injected {
            hit: false,
            interrupted: true,
            ..Injected::new(Action::Fault(Kind::Loss), "", 0..0)
        };
        let report =
            Report { interrupted: true, ..Report::new(1, Default::default(), vec![event]) };
        assert!(report.is_clean());
        assert!(report.to_string().contains("INTERRUPTED: 0 of 1 faults had hit"));
    }

    #[test]
    fn a_run_is_clean_only_if_all_holds_and_every_fault_hit() {
        let clean = report([true; 2], Ruling::Held);
        assert!(clean.is_clean());
        assert!(clean.to_string().ends_with("1 of 17 promises were tested and held."));
        for (wrong, words) in [
            (report([true, false], Ruling::Held), "had no effect"),
            (report([true; 2], Ruling::Broken), "BROKEN: one or more of 7 checked"),
            (report([true; 2], Ruling::NotApplicable), "NOT SHOWN: 0 checked"),
            (Report { not_healed: Some("no acks".to_owned()), ..clean }, "BROKEN: no acks"),
        ] {
            assert!(!wrong.is_clean(), "{wrong}");
            assert!(wrong.to_string().contains(words), "{wrong}");
        }
    }
}
