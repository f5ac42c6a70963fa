//! The files that a run leaves: its recording with the verdict, and the HTML report of that
//! recording.

use std::path::{Path, PathBuf};

use tristream_checker::history::with;
use tristream_checker::recording::{Case, Recording, Ruling, Settings};
use tristream_checker::report::Proof;
use tristream_client::recording::{Note, Run as Head};

use crate::output::page;
use crate::recording::record;
use crate::run::judge::verdict;
use crate::run::{Load, Run};
use crate::verdict::Report;

/// Violations of a promise that are shown with what was recorded about them.
const STORIES_MAX: usize = 3;

impl Report {
    /// Writes the recording and the HTML report. `is_read` says whether every zone was read to its
    /// end.
    pub(crate) fn save(&mut self, run: &Run<'_>, load: &Load, is_read: bool) {
        with(&run.observed.history, |history| {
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
        if self.is_sound() && !load.keeps_history && std::fs::remove_file(&load.history).is_ok() {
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
        let failures = self.failures.iter().cloned();
        let failures =
            failures.chain(self.inconclusive.iter().map(|why| format!("inconclusive: {why}")));
        let failures = failures.chain(self.overload().map(|why| format!("overloaded: {why}")));
        let failures = failures.map(|what| Note::Failed { what });
        failures.chain(self.losses.notes()).chain(self.effects()).chain([Note::Run(head)])
    }

    fn effects(&self) -> impl Iterator<Item = Note> {
        let note = |id: &String, failover_ms, wait_ms, failed_calls| Note::FaultEffects {
            id: id.clone(),
            failover_ms,
            wait_ms,
            failed_calls,
        };
        let injected = self.events.iter().filter(|event| event.kind.is_fault());
        let injected =
            injected.map(move |it| note(&it.id, it.failover_ms, it.wait_ms, it.failed_calls));
        let foreign = self.foreign_faults.iter();
        injected
            .chain(foreign.map(move |it| note(&it.id, it.failover_ms, it.wait_ms, it.failed_calls)))
    }

    fn write(&mut self, run: &Run<'_>, load: &Load, is_read: bool) -> anyhow::Result<()> {
        let mut files = [load.history.clone()];
        if let Err(error) = record(run, load, &files[0]) {
            self.failures.push(format!("{error:#}"));
            files[0] = std::env::temp_dir().join(format!("{}.jsonl", load.stream));
            record(run, load, &files[0])?;
        }
        self.history = Some(files[0].clone());

        let mut recording = Recording::read(&files)?;
        let judged = recording.judge(&Settings { all_puts: true, ..Settings::default() });
        if !is_read && self.rounds == 1 {
            // Records that could not be read are not known to be lost. A recording knows how far
            // its readers came.
            self.promises.splice(..0, judged.promises.iter().map(Into::into));
            for (case, finding) in judged.promises.iter().zip(&judged.findings) {
                if case.ruling == Ruling::Broken {
                    self.note_extent(case.promise, finding);
                }
            }
        }

        for Case { promise, stories, .. } in &judged.promises {
            let is_broken = self.promises.iter().any(|it| it.promise == *promise && !it.holds);
            if is_broken && !stories.is_empty() {
                self.stories.insert(promise, stories.iter().take(STORIES_MAX).cloned().collect());
            }
        }

        let proof = Proof::new(&recording, &judged);
        self.costs = Some(proof.costs.clone());
        let page = load
            .report
            .as_deref()
            .map(|it| if load.keeps_reports { unused(it) } else { it.into() });
        self.report = Some(page::write(&proof, &files, page.as_deref())?);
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
