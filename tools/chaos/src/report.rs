//! `report`: makes the page that proves a run, also for the other commands that write one.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use tristream_checker::recording::{Recording, Settings};
use tristream_checker::report::{Comparison, Proof};
use tristream_cli::screen;

pub use crate::output::page::mention;
use crate::output::page::{check_path, write};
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
    /// Put two runs side by side, one FILE each: settings, verdicts, and each fault's figures.
    /// The page is A-vs-B.html by default.
    #[arg(long)]
    compare: bool,
}

/// Writes the page. Gives whether it shows nothing wrong.
pub fn run(Arguments { recordings, compare }: &Arguments) -> anyhow::Result<bool> {
    if *compare {
        return compare_runs(recordings);
    }

    let proof = prove(&recordings.files, recordings.settings())?;
    let page = write(&proof, &recordings.files, recordings.output.as_deref())?;
    screen::line(format!("{}\npage: {}", proof.verdict, page.display()))?;
    Ok(proof.clean)
}

/// Prints the comparison and writes its page. Returns whether both runs are clean.
fn compare_runs(recordings: &Recordings) -> anyhow::Result<bool> {
    let Recordings { files, output, .. } = recordings;
    let [a, b] = &files[..] else {
        bail!("--compare takes two recordings, one for each run, but got {}", files.len());
    };

    let stems = [a, b].map(|file| file.file_stem().unwrap_or_default().to_string_lossy());
    let page = output.clone().unwrap_or_else(|| a.with_file_name(stems.join("-vs-") + ".html"));
    let is_picture = page.extension().is_some_and(|end| end.eq_ignore_ascii_case("svg"));
    ensure!(!is_picture, "a comparison has no picture: name an HTML file with -o");

    let first = prove(&files[..1], recordings.settings())?;
    let second = prove(&files[1..], recordings.settings())?;
    let names = [a, b].map(|file| file.display().to_string());
    let comparison = Comparison::new(names, [&first, &second]);

    check_path(&page, files, output.as_deref())?;
    let written = std::fs::write(&page, comparison.html());
    written.with_context(|| format!("cannot write {}", page.display()))?;

    let lines = Vec::from_iter(comparison.lines().iter().map(|line| screen::harmless(line)));
    screen::line(format!("{}\npage: {}", lines.join("\n"), page.display()))?;
    Ok(first.clean && second.clean)
}

/// Writes the page of the lab's own recording, and gives its path.
pub fn of_own(recording: &Path, output: Option<&Path>) -> anyhow::Result<PathBuf> {
    let files = [recording.to_owned()];
    write(&prove(&files, Settings::default())?, &files, output)
}

fn prove(files: &[PathBuf], mut settings: Settings) -> anyhow::Result<Proof> {
    let mut recording = Recording::read(files)?;
    settings.all_puts |= recording.runs().any(|run| run.all_puts);
    let judged = recording.judge(&settings);
    Ok(Proof::new(&recording, &judged))
}
