//! `verify`: judges recordings of applications, `tristream put --history` and
//! `tristream tail --history`.
//!
//! Must not know what a promise is.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tristream_checker::recording::trial::{Kind, Terms};
use tristream_checker::recording::{Judgement, Recording, Ruling, Settings};
use tristream_checker::report::Proof;
use tristream_cli::{screen, when};

use crate::output::application::{mistakes_in_words, promises_in_words};
use crate::output::junit::{Case, Outcome, Suite, of_application};
use crate::output::page;

/// The exit status if nothing was found, but the programs did not finish.
pub(crate) const INCONCLUSIVE: u8 = 3;

/// What `--help` adds to the flags.
const HELP: &str = "\
A recording is made with `tristream put STREAM ... --history FILE` and read back with \
`tristream tail STREAM --from trim-horizon --no-follow --history FILE`; one file may hold both, \
and several runs. The order of events within a file is reliable; clocks of different files are \
compared only to tell whether a reader began after an acknowledgement, and to order the work of a \
group. Your own program can write a recording too: see docs/reference/lines.md. The exit status \
is 0 if nothing is wrong, 1 after a broken promise or a mistake of the application, 2 if the files \
are not recordings of one stream, and 3 if a program stopped before it had finished or a \
recording is cut off.";

/// Arguments of `verify`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    #[command(flatten)]
    recordings: Recordings,
    /// Fail unless each consumer of your program has processed every record.
    #[arg(long)]
    all_processed: bool,
    /// Accept that a consumer has left records unread, or that a producer's last record is not
    /// acknowledged.
    #[arg(long)]
    allow_unfinished: bool,
    /// Accept these mistakes of your program, such as repeat_after_restart.
    #[arg(long, value_name = "MISTAKE", value_delimiter = ',')]
    allow: Vec<Kind>,
    /// Write JUnit XML to this file, with a test case for each promise and mistake.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

// What `verify` and `report` are told.
#[derive(Debug, Args)]
pub(super) struct Recordings {
    /// Recordings of one stream.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// The recordings have every put to the stream, so no other record may be there.
    #[arg(long)]
    all_puts: bool,
    /// The retention of the stream, such as 24h, or 90s if the cluster runs with
    /// `--retention-override 90s`: older records may be gone.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = when::span)]
    retention: Duration,
    /// Write the page to this file, or a small picture if it ends in `.svg`; by default the first
    /// FILE with `.html`.
    #[arg(long, short, value_name = "PAGE")]
    pub(super) output: Option<PathBuf>,
}

impl Recordings {
    pub(super) fn settings(&self) -> Settings {
        Settings { all_puts: self.all_puts, retention: self.retention }
    }
}

/// Judges the recordings, and returns the exit status.
pub fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Recordings { files, output, .. } = &arguments.recordings;
    let Some(path) = &arguments.junit else { return judge(arguments, None) };

    let name = format!("verify.{}", files[0].file_stem().unwrap_or_default().display());
    let suite = Suite::begin(path, &name, files.iter().chain(output).map(PathBuf::as_path))?;
    judge(arguments, Some(&suite)).inspect_err(|error| suite.give_up(error))
}

fn judge(arguments: &Arguments, suite: Option<&Suite<'_>>) -> anyhow::Result<ExitCode> {
    let Recordings { files, output, .. } = &arguments.recordings;
    let terms = Terms {
        all_processed: arguments.all_processed,
        allowed: arguments.allow.clone(),
        accepts_unfinished: arguments.allow_unfinished,
        ..Terms::default()
    };
    let mut recording = Recording::read(files)?;
    let judged = recording.judge(&arguments.recordings.settings());
    let proof = Proof::demanding(&recording, &judged, &terms);

    // Most records of a run in rounds are not recorded, so the run's own verdict counts too.
    let is_excerpt = recording.rounds().is_some();
    let has_mistakes = proof.application.iter().any(|trial| !trial.mistakes.is_empty());
    let is_unfinished = proof.application.iter().any(|trial| !trial.unfinished.is_empty());
    let (outcome, status) = if !judged.is_clean() || has_mistakes || is_excerpt && !proof.clean {
        (Outcome::Failed, ExitCode::FAILURE)
    } else if is_unfinished || recording.is_cut_off() {
        (Outcome::Error, INCONCLUSIVE.into())
    } else {
        (Outcome::Passed, ExitCode::SUCCESS)
    };

    let text = if arguments.json {
        in_json(&judged, &proof, outcome == Outcome::Passed, is_excerpt).to_string()
    } else {
        in_words(&judged, &proof, is_excerpt, recording.is_cut_off())
    };
    writeln!(std::io::stdout(), "{text}")?;

    match page::write(&proof, files, output.as_deref()) {
        Err(error) if output.is_some() => return Err(error),
        written => page::mention(written),
    }
    if let Some(suite) = suite {
        let mut cases = of_application::cases(&judged, proof.application.as_ref());
        cases.push(Case::of_run(outcome, proof.verdict));
        suite.write(&cases)?;
    }
    Ok(status)
}

fn in_json(judged: &Judgement, proof: &Proof, is_clean: bool, is_excerpt: bool) -> Value {
    let mut json = json!(judged);
    json["clean"] = json!(is_clean);

    let cases = judged.promises.iter().zip(&judged.findings);
    let broken = cases.filter(|(case, _)| case.ruling == Ruling::Broken);
    json["affected_records"] = broken.map(|(case, it)| (case.promise, it.affected())).collect();

    if let Some(trial) = &proof.application {
        json["application"] = json!(trial);
        json["verdict"] = json!(proof.verdict);
    }
    if is_excerpt {
        json["verdict"] = json!(proof.verdict);
        json["is_excerpt"] = json!(true);
    }
    json
}

fn in_words(judged: &Judgement, proof: &Proof, is_excerpt: bool, is_cut_off: bool) -> String {
    let promises = promises_in_words(judged);
    let verdict = &proof.verdict;
    if is_excerpt {
        let whole = "These are only some of the records of a run that was checked in rounds.";
        format!("{promises}\n\n{whole} Of all:\n{verdict}")
    } else if let Some(trial) = &proof.application {
        let verdict = screen::harmless(verdict);
        format!("{promises}\n\n{}\n\n{verdict}", mistakes_in_words(trial))
    } else if is_cut_off {
        format!("{promises}\n\n{verdict}")
    } else {
        promises
    }
}
