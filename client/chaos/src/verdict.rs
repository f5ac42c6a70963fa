//! The result of a run: judges its history, writes its files, and prints it.
//!
//! Invariant: a run is clean only if every promise was tested and held, every fault hit, and the cluster recovered.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use anyhow::Context;
use serde::Serialize;
use tristream_checker::history::{History, with};
use tristream_checker::losses::{self, Losses};
use tristream_checker::promises::{self, Verdict};
use tristream_checker::recording::{self, Case, Recording, Ruling, Settings, Story};
use tristream_checker::report::Proof;
use tristream_cli::{screen, when};
use tristream_client::domain::Durability;
use tristream_client::recording::{Breach, Finding, Note, Run as Head};

use crate::fault::Kind;
use crate::inject::Injected;
use crate::load::reshards;
use crate::pauses::Pauses;
use crate::run::{Load, Run};
use crate::{report, verify};

/// Violations of a promise that are shown with what was recorded about them.
const STORIES_MAX: usize = 3;
const HEALS: &str = "heals_when_calm";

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
}

impl Report {
    pub(crate) fn new(seed: u64, durability: Durability, mut events: Vec<Injected>) -> Report {
        events.sort_by_key(|event| event.at_ms);
        let (mut faults, mut failures) = (BTreeMap::<Kind, Count>::new(), Vec::new());
        for Injected { kind, hit, what, .. } in &events {
            let count = faults.entry(*kind).or_default();
            count.inflicted += 1;
            count.hit += u64::from(*hit);
            failures
                .extend((!hit).then(|| format!("\"{what}\" had no effect, and tested nothing")));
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
        }
    }

    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.promises.iter().all(|promise| promise.holds) && !self.has_failed()
    }

    /// Whether records were lost as the level allows, and nothing else is wrong.
    pub fn has_only_lost(&self) -> bool {
        self.losses.lost > 0 && !self.has_unexplained_violation() && !self.has_failed()
    }

    fn has_failed(&self) -> bool {
        self.not_healed.is_some() || !self.failures.is_empty()
    }

    pub(crate) fn has_unexplained_violation(&self) -> bool {
        self.promises
            .iter()
            .any(|it| !it.holds && it.checked > 0 && !self.losses.explain(it.promise))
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

    /// Adds what the history shows, and writes the files. `is_read` says whether every zone was read to its end.
    pub(crate) fn judge(&mut self, run: &Run<'_>, load: &Load, is_read: bool) {
        with(&run.history, |history| {
            let verdicts = losses::verdicts(history, run.cluster.durability, promises::judge);
            self.losses = Losses::of(history, run.cluster.durability);
            for verdict in verdicts.iter().filter(|_| self.losses.lost > 0 && is_read) {
                history.note(Note::Judged(verdict.finding(|id| history.name(id))));
            }
            self.promises = verdicts.into_iter().map(Into::into).collect();
            self.reshards = reshards::done(history);
            (self.acked, self.unknown) = (history.acked(), history.unknown());
            self.silence_ms = history.longest_silence(None).as_millis();
            let pauses = Pauses::of(history);
            let begins: Vec<u64> = self.events.iter().map(|event| event.at_ms).collect();
            for event in &mut self.events {
                let next =
                    begins.iter().copied().find(|at| *at > event.until_ms).unwrap_or(u64::MAX);
                event.pause_ms = Some(pauses.longest(event.at_ms, event.until_ms, next));
            }
            self.notes(load).for_each(|note| history.note(note));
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
        let breach = self.not_healed.clone().map(|what| Breach { what, ..Breach::default() });
        let (promise, broken) = (HEALS.to_owned(), u64::from(breach.is_some()));
        let healed = Finding { promise, checked: 1, broken, breach, ..Finding::default() };
        let failures = self.failures.iter().map(|what| Note::Failed { what: what.clone() });
        failures.chain(self.losses.notes()).chain([Note::Judged(healed), Note::Run(head)])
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
            self.promises = judged.promises.iter().map(Into::into).collect();
        }
        for Case { promise, stories, .. } in &judged.promises {
            let is_broken = self.promises.iter().any(|it| it.promise == *promise && !it.holds);
            if is_broken && !stories.is_empty() {
                self.stories.insert(promise, stories.iter().take(STORIES_MAX).cloned().collect());
            }
        }
        let proof = Proof::new(&recording, &judged);
        self.report = Some(report::write(&proof, &files, load.report.as_deref())?);
        Ok(())
    }

    fn conclusion(&self) -> String {
        let Losses { lost, durability, .. } = self.losses;
        match self.is_clean() {
            true if self.events.is_empty() => "No fault was injected.".into(),
            true if self.promises.is_empty() => {
                "DONE: every fault hit, and the cluster recovered. No records were checked.".into()
            }
            true => "PASSED: every fault hit, and every promise held.".into(),
            false if self.has_only_lost() => {
                format!("FAILED: {durability} lost {lost} of the acknowledged records.")
            }
            false if self.has_unexplained_violation() => "FAILED: a promise was broken.".into(),
            false => "FAILED: the test could not be completed.".into(),
        }
    }
}

/// Writes the whole recording or nothing, because a part could pass `verify`.
fn record(run: &Run<'_>, load: &Load, path: &std::path::Path) -> anyhow::Result<()> {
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

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, acked, unknown, errors, reshards, .. } = self;
        let time =
            |ms: Option<u64>| ms.map_or("-".into(), |ms| format!("{:.1} s", ms as f64 / 1e3));
        writeln!(f, "\n      AT  HIT  NEW LEADERS  LONGEST PAUSE  FAULT")?;
        for Injected { at_ms, what, hit, failover_ms, pause_ms, .. } in &self.events {
            let [at, failover, pause] = [Some(*at_ms), *failover_ms, *pause_ms].map(time);
            let hit = if *hit { "yes" } else { "NO" };
            writeln!(f, "{at:>8}  {hit:<3}  {failover:>11}  {pause:>13}  {what}")?;
        }
        writeln!(f)?;
        for promise in &self.promises {
            writeln!(f, "{promise}")?;
            let lines: Vec<String> = match self.stories.get(promise.promise) {
                _ if self.losses.explain(promise.promise) => continue,
                Some(stories) => stories.iter().flat_map(verify::story_in_words).collect(),
                None => promise.told.iter().map(|told| format!("    {told}")).collect(),
            };
            lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        }
        match &self.not_healed {
            None => writeln!(f, "{HEALS:<24} holds\n")?,
            Some(why) => writeln!(f, "{HEALS:<24} BROKEN: {why}\n")?,
        }
        if !self.promises.is_empty() {
            writeln!(
                f,
                "{acked} records acked, {unknown} outcomes unknown, {errors} calls failed, \
                 {reshards} reshards, seed {seed}\n{}",
                self.losses
            )?;
        }
        self.failures.iter().try_for_each(|failure| writeln!(f, "FAILED: {failure}"))?;
        for (name, path) in [("history", &self.history), ("report", &self.report)] {
            path.iter().try_for_each(|path| writeln!(f, "{name}: {}", path.display()))?;
        }
        f.write_str(&self.conclusion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(hits: [bool; 2], ruling: Ruling) -> Report {
        let events = hits.map(|hit| {
            let (at_ms, until_ms, what, failover_ms, pause_ms) = Default::default();
            Injected { at_ms, until_ms, kind: Kind::Kill, what, hit, failover_ms, pause_ms }
        });
        let case =
            Case { promise: "p", ruling, checked: 7, broken: 0, note: None, stories: vec![] };
        Report {
            promises: vec![(&case).into()],
            ..Report::new(1, Default::default(), events.into())
        }
    }

    #[test]
    fn a_run_is_clean_only_if_all_holds_and_every_fault_hit() {
        let clean = report([true; 2], Ruling::Held);
        assert!(clean.is_clean());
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
