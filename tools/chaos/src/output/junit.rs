//! `--junit`: the result of a run as JUnit XML.
//!
//! Invariant: the file is free of failures and errors only if the run has finished and passed, so
//! the file of an earlier run never stands for one that was killed.

pub(crate) mod of_application;
pub(crate) mod of_chaos;

use std::path::Path;

use anyhow::{Context, ensure};
use tokio::time::Instant;

/// The file of one run.
pub(crate) struct Suite<'a> {
    path: &'a Path,
    /// It begins the class of each case, so that no CI merges the cases of different runs.
    name: String,
    begun: Instant,
}

pub(crate) struct Case {
    class: &'static str,
    name: String,
    outcome: Outcome,
    details: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    Error,
    Skipped,
}

impl<'a> Suite<'a> {
    fn new(path: &'a Path, name: &str) -> Suite<'a> {
        Suite { path, name: name.to_owned(), begun: Instant::now() }
    }

    /// Marks the run as unfinished. `others` are its other files, which must not be overwritten.
    pub(crate) fn begin<'b>(
        path: &'a Path,
        name: &str,
        others: impl IntoIterator<Item = &'b Path>,
    ) -> anyhow::Result<Suite<'a>> {
        let resolved = |it: &Path| it.canonicalize().or_else(|_| std::path::absolute(it)).ok();
        ensure!(
            others.into_iter().all(|other| resolved(other) != resolved(path)),
            "--junit must name another file than those that the command reads and writes"
        );

        let suite = Suite::new(path, name);
        suite.write(&[Case::of_run(Outcome::Error, "the run did not finish".to_owned())])?;
        Ok(suite)
    }

    /// Notes why the run has no verdict.
    pub(crate) fn give_up(&self, error: &anyhow::Error) {
        // The file already says that the run did not finish.
        let _ = self.write(&[Case::of_run(Outcome::Error, format!("{error:#}"))]);
    }

    pub(crate) fn write(&self, cases: &[Case]) -> anyhow::Result<()> {
        let written = std::fs::write(self.path, self.xml(cases));
        written.with_context(|| format!("cannot write {} (see --junit)", self.path.display()))
    }

    /// One run tests all cases at once, so each gets an equal share of its time.
    fn xml(&self, cases: &[Case]) -> String {
        let name = escaped(&self.name);
        let seconds = self.begun.elapsed().as_secs_f64();
        let share = seconds / cases.len() as f64;
        let count = |outcome| cases.iter().filter(|case| case.outcome == outcome).count();
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
             <testsuite name=\"tristream {name}\" tests=\"{}\" failures=\"{}\" errors=\"{}\" \
             skipped=\"{}\" time=\"{seconds:.3}\">\n{}</testsuite>\n</testsuites>\n",
            cases.len(),
            count(Outcome::Failed),
            count(Outcome::Error),
            count(Outcome::Skipped),
            String::from_iter(cases.iter().map(|case| case.xml(&name, share))),
        )
    }
}

impl Case {
    pub(crate) fn of_run(outcome: Outcome, details: String) -> Case {
        Case { class: "run", name: "the run passes".to_owned(), outcome, details }
    }

    fn xml(&self, suite: &str, seconds: f64) -> String {
        let message = escaped(self.details.lines().next().unwrap_or_default());
        let details = escaped(self.details.trim_end());
        let body = match self.outcome {
            Outcome::Passed => format!("<system-out>{details}</system-out>"),
            Outcome::Failed => format!("<failure message=\"{message}\">{details}</failure>"),
            Outcome::Error => format!("<error message=\"{message}\">{details}</error>"),
            Outcome::Skipped => format!("<skipped message=\"{message}\"/>"),
        };
        let class = self.class;
        let name = escaped(&self.name);
        format!(
            "<testcase classname=\"{suite}.{class}\" name=\"{name}\" time=\"{seconds:.3}\">\
             {body}</testcase>\n"
        )
    }
}

fn escaped(text: &str) -> String {
    // XML has no way to write most of these.
    let is_illegal =
        |c: char| (c.is_control() && c != '\n') || matches!(c, '\u{fffe}' | '\u{ffff}');
    quick_xml::escape::escape(text.replace(is_illegal, " ")).into_owned()
}
