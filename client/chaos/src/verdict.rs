//! The result of a run, and its files.
//!
//! Invariant: a run is clean only if the promises about records were tested, every tested promise held, every expectation
//! was met, every fault hit, and the cluster recovered.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;
use tristream_checker::history::{History, with};
use tristream_checker::losses::Losses;
use tristream_checker::promises::Verdict;
use tristream_checker::recording::{self, Case, Recording, Ruling, Settings, Story};
use tristream_checker::report::Proof;
use tristream_cli::{screen, when};
use tristream_client::domain::Durability;
use tristream_client::recording::{Note, Run as Head};

use crate::deaths::Death;
use crate::expect::Expectation;
use crate::fault::Kind;
use crate::inject::Injected;
use crate::judgement::{DURABLE, HEALS, SURVIVE, verdict};
use crate::monitor::Foreign;
use crate::run::{Load, Run};
use crate::watch::Findings;
use crate::{availability, report};

/// Violations of a promise that are shown with what was recorded about them.
const STORIES_MAX: usize = 3;

/// The faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    /// How many were injected.
    pub inflicted: u64,
    /// How many of them hit.
    pub hit: u64,
}

/// What one promise says of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Promise {
    /// Its name.
    pub promise: &'static str,
    /// Whether it holds, and the run could have broken it.
    pub holds: bool,
    /// Facts compared.
    pub checked: u64,
    /// The first violations.
    pub told: Vec<String>,
}

impl From<Verdict> for Promise {
    fn from(verdict: Verdict) -> Promise {
        let (promise, holds) = (verdict.promise, verdict.holds());
        Promise { promise, holds, checked: verdict.checked, told: verdict.told }
    }
}

impl From<&Case> for Promise {
    fn from(case: &Case) -> Promise {
        let breaches = case.stories.iter().map(|story| story.what.clone());
        Promise {
            promise: case.promise,
            holds: case.ruling == Ruling::Held,
            checked: if case.ruling == Ruling::NotApplicable { 0 } else { case.checked },
            told: breaches.chain(case.note.clone()).collect(),
        }
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match (self.holds, self.checked) {
            (true, _) => "holds",
            (false, 0) => "NOT SHOWN",
            (false, _) => "BROKEN",
        };
        write!(f, "{:<24} {word}: {} checked", self.promise, self.checked)
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// How long faults came.
    pub storm_ms: u128,
    /// Whether a signal ended them early.
    pub interrupted: bool,
    /// Faults by kind.
    pub faults: BTreeMap<Kind, Count>,
    /// Faults by time.
    pub events: Vec<Injected>,
    /// Splits and merges that were completed.
    pub reshards: usize,
    /// Records acknowledged.
    pub acked: usize,
    /// Attempts of unknown outcome.
    pub unknown: usize,
    /// Calls of which a client saw an error.
    pub errors: usize,
    /// The longest time without any acknowledgment.
    pub silence_ms: u128,
    /// Why the cluster did not recover after the faults, if it did not.
    pub not_healed: Option<String>,
    /// Other failures: a fault did not hit, a node did not return, or a reader got a wrong response.
    pub failures: Vec<String>,
    /// The promises; none in a run without load.
    pub promises: Vec<Promise>,
    /// The first violations of each broken promise, with what was recorded about them.
    pub stories: BTreeMap<&'static str, Vec<Story>>,
    /// The level of durability, and the acknowledged records that are gone.
    pub losses: Losses,
    /// Where the recording is.
    pub history: Option<PathBuf>,
    /// Where the HTML report is.
    pub report: Option<PathBuf>,
    /// The promises that were not tested, each with the reason.
    pub(crate) untested: BTreeMap<&'static str, String>,
    /// The longest wait of any client, and the calls that failed, except at unhealthy nodes.
    pub(crate) wait_ms: Option<u64>,
    pub(crate) failed_calls: Option<u64>,
    pub(crate) expectations: Vec<Expectation>,
    pub(crate) foreign_faults: Vec<Foreign>,
    pub(crate) deaths: Vec<Death>,
    /// The URL of the endpoint, if only its clients waited too long.
    pub(crate) suspect_endpoint: Option<String>,
    pub(crate) watch: Option<Findings>,
}

impl Report {
    pub(crate) fn new(seed: u64, durability: Durability, mut events: Vec<Injected>) -> Report {
        events.sort_by_key(|event| event.at_ms);
        let (mut faults, mut failures) = (BTreeMap::<Kind, Count>::new(), Vec::new());
        for Injected { kind, hit, what, interrupted, .. } in &events {
            let count = faults.entry(*kind).or_default();
            count.inflicted += 1;
            count.hit += u64::from(*hit);
            failures.extend(
                (!hit && !interrupted)
                    .then(|| format!("\"{what}\" had no effect, and tested nothing")),
            );
        }
        Report {
            seed,
            storm_ms: 0,
            interrupted: false,
            faults,
            events,
            reshards: 0,
            acked: 0,
            unknown: 0,
            errors: 0,
            silence_ms: 0,
            not_healed: None,
            failures,
            promises: Vec::new(),
            stories: BTreeMap::new(),
            losses: Losses::of(&History::new(), durability),
            history: None,
            report: None,
            untested: BTreeMap::new(),
            wait_ms: None,
            failed_calls: None,
            expectations: Vec::new(),
            foreign_faults: Vec::new(),
            deaths: Vec::new(),
            suspect_endpoint: None,
            watch: None,
        }
    }

    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.promises.iter().all(|promise| promise.holds)
            && !self.has_failed()
            && !self.has_unmet_expectation()
            && !self.has_unexplained_violation()
    }

    /// Whether records were lost as the level allows, and nothing else is wrong.
    pub fn has_only_lost(&self) -> bool {
        self.losses.lost > 0 && !self.has_unexplained_violation() && !self.has_failed()
    }

    pub(crate) fn has_unmet_expectation(&self) -> bool {
        self.expectations.iter().any(|expectation| !expectation.met)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.not_healed.is_some() || !self.failures.is_empty()
    }

    pub(crate) fn has_unexplained_violation(&self) -> bool {
        self.unexplained().next().is_some()
            || self.watch.as_ref().is_some_and(|it| !it.disagreements.is_empty())
    }

    /// Whether the run's stream may show a violation. One that only kept clients waiting does not.
    pub(crate) fn has_evidence(&self) -> bool {
        self.unexplained().any(|promise| ![HEALS, availability::PROMISE].contains(&promise))
    }

    /// The broken promises that the level of durability does not explain.
    fn unexplained(&self) -> impl Iterator<Item = &'static str> {
        let broken =
            self.promises.iter().filter(|it| !it.holds && it.checked > 0).map(|it| it.promise);
        broken.filter(|name| !self.losses.explain(if *name == DURABLE { SURVIVE } else { name }))
    }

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

    /// Writes the recording and the HTML report. `is_read` says whether every zone was read to its end.
    pub(crate) fn save(&mut self, run: &Run<'_>, load: &Load, is_read: bool) {
        with(&run.history, |history| {
            let unmet = self.expectations.iter().filter(|it| !it.met);
            let told = unmet.map(|it| format!("expected {} ({})", it.expected, it.observed));
            let expected =
                verdict("scenario_expectations", self.expectations.len() as u64, told.collect());
            let expected = (expected.checked > 0)
                .then(|| Note::Judged(expected.finding(|id| history.name(id))));
            self.notes(load).chain(expected).for_each(|note| history.note(note));
        });
        if let Err(error) = self.write(run, load, is_read) {
            self.failures.push(format!("no report was written: {error:#}"));
        }
        if self.is_clean() && !load.keeps_history && std::fs::remove_file(&load.history).is_ok() {
            self.history = None;
        }
    }

    /// What the run knows and the clients' calls do not show.
    fn notes(&self, load: &Load) -> impl Iterator<Item = Note> {
        let head = Head {
            kind: "chaos".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            command: load.command.clone(),
            seed: Some(self.seed),
            all_puts: true,
            expires: false,
        };
        let failures = self.failures.iter().map(|what| Note::Failed { what: what.clone() });
        failures.chain(self.losses.notes()).chain([Note::Run(head)])
    }

    fn write(&mut self, run: &Run<'_>, load: &Load, is_read: bool) -> anyhow::Result<()> {
        let mut files = [load.history.clone()];
        if let Err(error) = record(run, load, &files[0]) {
            self.failures.push(format!("{error:#}"));
            files[0] = std::env::temp_dir().join(format!("{}.jsonl", load.stream));
            record(run, load, &files[0])?;
        }
        self.history = Some(files[0].clone());
        let recording = Recording::read(&files)?;
        let judged = recording.judge(&Settings { all_puts: true, ..Settings::default() })?;
        if !is_read {
            // Records that could not be read are not known to be lost. A recording knows how far its readers came.
            self.promises.splice(..0, judged.promises.iter().map(Into::into));
        }
        for Case { promise, stories, .. } in &judged.promises {
            let is_broken = self.promises.iter().any(|it| it.promise == *promise && !it.holds);
            if is_broken && !stories.is_empty() {
                self.stories.insert(promise, stories.iter().take(STORIES_MAX).cloned().collect());
            }
        }
        let proof = Proof::new(&recording, &judged);
        let page = load
            .report
            .as_deref()
            .map(|it| if load.keeps_reports { unused(it) } else { it.into() });
        self.report = Some(report::write(&proof, &files, page.as_deref())?);
        Ok(())
    }
}

/// This path of a page, or else the first free one with a number after its stem.
fn unused(path: &Path) -> PathBuf {
    let stem = path.file_stem().unwrap_or_default().display();
    let mut all = [path.to_owned()]
        .into_iter()
        .chain((2..).map(|number: u64| path.with_file_name(format!("{stem}-{number}.html"))));
    all.find(|path| path.symlink_metadata().is_err()).unwrap_or_default()
}

/// Writes the whole recording or nothing, because a part could pass `verify`.
fn record(run: &Run<'_>, load: &Load, path: &Path) -> anyhow::Result<()> {
    let cause = || format!("cannot write the recording to {}", path.display());
    let mut file = BufWriter::new(File::create(path).with_context(cause)?);
    let (stream, begun_ms) = (load.stream.to_string(), when::now().0 - run.now_ms());
    let written = with(&run.history, |history| {
        recording::write_with_faults(history, &run.notes.borrow(), &stream, begun_ms, &mut file)?;
        anyhow::Ok(file.flush()?)
    });
    if written.is_err() {
        let _ = file.into_parts().0.set_len(0);
    }
    written.with_context(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(hits: [bool; 2], ruling: Ruling) -> Report {
        let events = hits.map(|hit| Injected { hit, ..Injected::new(Kind::Kill, "", 0..0) });
        let case =
            Case { promise: SURVIVE, ruling, checked: 7, broken: 0, note: None, stories: vec![] };
        Report {
            promises: vec![(&case).into()],
            ..Report::new(1, Default::default(), events.into())
        }
    }

    #[test]
    fn an_interrupted_run_has_not_passed() {
        let event =
            Injected { hit: false, interrupted: true, ..Injected::new(Kind::Loss, "", 0..0) };
        let report =
            Report { interrupted: true, ..Report::new(1, Default::default(), vec![event]) };
        assert!(
            report.is_clean() && report.to_string().contains("INTERRUPTED: 0 of 1 faults had hit")
        );
    }

    #[test]
    fn a_run_is_clean_only_if_all_holds_and_every_fault_hit() {
        let clean = report([true; 2], Ruling::Held);
        assert!(
            clean.is_clean()
                && clean.to_string().ends_with("1 of 17 promises were tested and held.")
        );
        for (wrong, words) in [
            (report([true, false], Ruling::Held), "had no effect"),
            (report([true; 2], Ruling::Broken), "BROKEN: 7 checked"),
            (report([true; 2], Ruling::NotApplicable), "NOT SHOWN: 0 checked"),
            (Report { not_healed: Some("no acks".to_owned()), ..clean }, "BROKEN: no acks"),
        ] {
            assert!(!wrong.is_clean() && wrong.to_string().contains(words), "{wrong}");
        }
    }
}
