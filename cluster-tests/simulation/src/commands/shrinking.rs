//! Repeats broken seeds with fewer and fewer faults, and tells which faults are left.
//!
//! Must not know what a promise is.

use anyhow::Context;

use super::run::{Only, RUNS_DIFFER, Run, in_a_process, twice};
use super::{Arguments, SHRUNK_MAX, complain, say};
use crate::{Report, Script, broken, shrink};

/// Shrinks the first broken seeds, and prints how to repeat each with the faults that it needs.
/// Gives the run of the first with these faults only.
pub(super) fn tell(reports: &[Report], arguments: &Arguments) -> anyhow::Result<Option<Run>> {
    if arguments.tries == 0 {
        return Ok(None);
    }

    let mut first = None;
    for (number, report) in reports.iter().take(SHRUNK_MAX).enumerate() {
        let run = &arguments.run;
        let Some(breaks) = first_word(report) else { continue };
        // A seed whose process died is not shrunk: every try would let it die again.
        if report.simulated_ms == 0 {
            continue;
        }

        let only = shrunk(run, report.seed, &breaks, arguments.tries)?;
        let run = Run { only: Some(only), ..run.clone() };
        let events = run.faults(report.seed)?;
        let script = Script {
            model: None,
            expect: run.script()?.unwrap_or_default().expect,
            plant: run.plant.clone(),
            breaks: Some(breaks.clone()),
            seed: Some(report.seed),
            seeds: None,
            seconds: Some(run.seconds()?),
            retention_seconds: run.retention_seconds(report.seed)?,
            nodes: run.nodes()?,
            shards: run.script()?.and_then(|script| script.shards),
            older: run.older(report.seed)?,
            workloads: run.workloads(report.seed)?,
            events,
        };

        let how = if breaks == RUNS_DIFFER { " --twice" } else { "" };
        let again = format!("{}{how}", run.command(report.seed)?);
        let count = script.events.len();
        let words = format!("seed {} breaks {breaks} with {count} faults: {again}", report.seed);
        // With `--json` standard output has JSON lines only.
        if arguments.json {
            complain(&words)
        } else {
            say(&format!("{words}\n{}", script.print()?))?
        }

        if let Some(path) = arguments.save.as_ref()
            && number == 0
        {
            std::fs::write(path, script.print()?)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        first.get_or_insert(run);
    }

    Ok(first)
}

/// Names the first broken promise, or else the first other violation, which says less.
fn first_word(report: &Report) -> Option<String> {
    let told = |violation: &String| broken(std::slice::from_ref(violation)).into_iter().next();
    let promise = report.violations.iter().find(|violation| violation.contains(" BROKEN: "));
    promise.or(report.violations.first()).and_then(told)
}

/// The places of the faults that the seed needs to break this, in the list of its run.
fn shrunk(run: &Run, seed: u64, breaks: &str, tries: usize) -> anyhow::Result<Only> {
    let places = match &run.only {
        Some(Only(places)) => places.clone(),
        None => (0..run.faults(seed)?.len()).collect(),
    };
    let of = |kept: &[usize]| Only(kept.iter().map(|at| places[*at]).collect());
    let kept = shrink(places.len(), tries, |rest| {
        let fewer =
            Run { only: Some(of(rest)), full: false, log: None, history: None, ..run.clone() };
        let report = match breaks {
            // Only two runs can differ.
            RUNS_DIFFER => twice(seed, &fewer)?,
            _ => in_a_process(seed, &fewer)?,
        };
        Ok::<_, anyhow::Error>(broken(&report.violations).contains(breaks))
    })?;
    Ok(of(&kept))
}
