//! `report`: makes the page that proves a run, also for the other commands that write one.
//!
//! Invariants: a page never replaces a recording; one whose name the user did not choose replaces only another page,
//! and the command does not fail for want of it. Must not know what a page shows.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Args;
use tristream_checker::recording::{Recording, Settings};
use tristream_checker::report::{self, Proof};
use tristream_cli::screen;

use super::verify::Recordings;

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

/// Writes to `output`, or else beside the first of the recordings. Gives the path.
pub(super) fn write(
    proof: &Proof,
    files: &[PathBuf],
    output: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let path = output.map_or_else(|| files[0].with_extension("html"), Path::to_owned);
    let shown = path.display();
    ensure!(
        output.is_some() || files[0].is_file(),
        "{} is no file: name the page with -o",
        files[0].display()
    );
    if let Ok(there) = path.canonicalize() {
        let is_recording =
            files.iter().any(|file| file.canonicalize().is_ok_and(|file| file == there));
        ensure!(!is_recording, "{shown} is the recording: name another file with -o");
        ensure!(
            output.is_some() || report::is_page(&path),
            "{shown} is not the page of a run: move it, or name a file with `report -o`"
        );
    }
    proof.write(&path)?;
    Ok(path)
}

/// Says on standard error where the page is, or why there is none.
pub fn mention(page: anyhow::Result<PathBuf>) {
    screen::say(match page {
        Ok(path) => format!("page: {}", path.display()),
        Err(error) => format!("no page was written: {error:#}"),
    });
}
