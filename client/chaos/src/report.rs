//! `report`: makes the page that proves a run, also for the other commands that write one.

use std::path::{Path, PathBuf};

use clap::Args;
use tristream_checker::recording::{Recording, Settings};
use tristream_checker::report::Proof;
use tristream_cli::screen;

pub use crate::output::page::mention;
use crate::output::page::write;
use crate::verify::Recordings;

/// What `--help` adds to the flags.
const HELP: &str = "\
The page is one file that loads nothing: a verdict per promise, and nodes, faults, shards, \
producers and readers on one time axis. Recordings come from the flag --history of `chaos`, \
`put`, `tail` and `tristream-lab simulate`. The exit status is 0 if the page shows nothing \
wrong, 1 if it does, 2 if it could not be made.";

/// Arguments of `report`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    #[command(flatten)]
    recordings: Recordings,
}

/// Writes the page. Gives whether it shows nothing wrong.
pub fn run(Arguments { recordings }: &Arguments) -> anyhow::Result<bool> {
    let proof = prove(&recordings.files, recordings.settings())?;
    let page = write(&proof, &recordings.files, recordings.output.as_deref())?;
    screen::line(format!("{}\npage: {}", proof.verdict, page.display()))?;
    Ok(proof.clean)
}

/// Writes the page of the lab's own recording, and gives its path.
pub fn of_own(recording: &Path, output: Option<&Path>) -> anyhow::Result<PathBuf> {
    let files = [recording.to_owned()];
    write(&prove(&files, Settings::default())?, &files, output)
}

fn prove(files: &[PathBuf], mut settings: Settings) -> anyhow::Result<Proof> {
    let recording = Recording::read(files)?;
    settings.all_puts |= recording.runs().any(|run| run.all_puts);
    Ok(Proof::new(&recording, &recording.judge(&settings)?))
}
