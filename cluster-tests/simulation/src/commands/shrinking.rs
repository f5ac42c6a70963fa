//! Repeats broken seeds with fewer and fewer faults, and tells which faults are left.
//!
//! Invariant: from before the first try, the file of `--save` holds the shortest script that was
//! seen to break. Must not know what a promise is.

use std::path::Path;

use anyhow::Context;

use super::run::{Only, RUNS_DIFFER, Run, in_a_process, twice};
use super::{Arguments, SHRUNK_MAX, complain, say};
use crate::shrink::TASK_SPINS;
use crate::{Report, Script, broken, shrink};

/// Shrinks the first broken seeds, and prints how to repeat each with the faults that it needs.
/// Gives the run of the first with these faults only.
pub(super) fn tell(reports: &[Report], arguments: &Arguments) -> anyhow::Result<Option<Run>> {
    let mut first = None;
    for (number, report) in reports.iter().take(SHRUNK_MAX).enumerate() {
        let Some(breaks) = first_word(report) else { continue };
        let save_to = if number == 0 { arguments.save.as_deref() } else { None };
        let failure = Failure { seed: report.seed, breaks, save_to };
        failure.save(&arguments.run)?;

        // A seed whose process died is not shrunk: every try would let it die again.
        let has_died = report.simulated_ms == 0;
        if has_died || arguments.tries == 0 {
            continue;
        }

        let run = failure.shrunk(&arguments.run, arguments.tries)?;
        failure.show(&run, arguments.json)?;
        first.get_or_insert(run);
    }

    Ok(first)
}

/// Names a spinning task, whose end may break anything. Otherwise names the first broken promise,
/// or else the first other violation, which says less.
fn first_word(report: &Report) -> Option<String> {
    if broken(&report.violations).contains(TASK_SPINS) {
        return Some(TASK_SPINS.to_owned());
    }

    let told = |violation: &String| broken(std::slice::from_ref(violation)).into_iter().next();
    let promise = report.violations.iter().find(|violation| violation.contains(" BROKEN: "));
    promise.or(report.violations.first()).and_then(told)
}

/// A seed, and what it breaks.
struct Failure<'a> {
    seed: u64,
    breaks: String,
    save_to: Option<&'a Path>,
}

impl Failure<'_> {
    /// The run with only the faults that the failure needs. Reports each try on standard error.
    fn shrunk(&self, run: &Run, tries: usize) -> anyhow::Result<Run> {
        let Failure { seed, breaks, .. } = self;
        let places = match &run.only {
            Some(Only(places)) => places.clone(),
            None => (0..run.faults(*seed)?.len()).collect(),
        };
        let with_only = |kept: &[usize]| Run {
            only: Some(Only(kept.iter().map(|at| places[*at]).collect())),
            ..run.clone()
        };

        let all = places.len();
        complain(&format!("shrinking the {all} faults of seed {seed}, in at most {tries} tries"));

        let mut tried = 0;
        let mut fewest = all;
        let kept = shrink(all, tries, |rest| {
            let fewer = with_only(rest);
            let still_breaks = self.recurs_in(&fewer)?;
            if still_breaks {
                fewest = rest.len();
                self.save(&fewer)?;
            }

            tried += 1;
            complain(&format!("  try {tried} of {tries}: {fewest} faults break {breaks}"));
            anyhow::Ok(still_breaks)
        })?;
        Ok(with_only(&kept))
    }

    fn recurs_in(&self, run: &Run) -> anyhow::Result<bool> {
        let quiet = Run { full: false, log: None, history: None, ..run.clone() };
        let report = match self.breaks.as_str() {
            // Only two runs can differ.
            RUNS_DIFFER => twice(self.seed, &quiet)?,
            _ => in_a_process(self.seed, &quiet)?,
        };
        Ok(broken(&report.violations).contains(&self.breaks))
    }

    fn script(&self, run: &Run) -> anyhow::Result<Script> {
        let seed = self.seed;
        Ok(Script {
            model: None,
            expect: run.script()?.unwrap_or_default().expect,
            plant: run.plant.clone(),
            breaks: Some(self.breaks.clone()),
            seed: Some(seed),
            seeds: None,
            seconds: Some(run.seconds()?),
            retention_seconds: run.retention_seconds(seed)?,
            nodes: run.nodes()?,
            shards: run.script()?.and_then(|script| script.shards),
            older: run.older(seed)?,
            workloads: run.workloads(seed)?,
            events: run.faults(seed)?,
        })
    }

    fn save(&self, run: &Run) -> anyhow::Result<()> {
        let Some(path) = self.save_to else { return Ok(()) };
        std::fs::write(path, self.script(run)?.print()?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Prints the command that repeats the run, and its script.
    fn show(&self, run: &Run, is_json: bool) -> anyhow::Result<()> {
        let Failure { seed, breaks, .. } = self;
        let script = self.script(run)?;
        let how = if breaks == RUNS_DIFFER { " --twice" } else { "" };
        let again = run.command(*seed)?;
        let count = script.events.len();
        let words = format!("seed {seed} breaks {breaks} with {count} faults: {again}{how}");

        // With `--json` standard output has JSON lines only.
        if is_json {
            complain(&words);
            return Ok(());
        }
        say(&format!("{words}\n{}", script.print()?))
    }
}
