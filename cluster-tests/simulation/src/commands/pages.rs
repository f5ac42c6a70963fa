//! The pages of a seed that was recorded: its own, and that of the run with the fewest faults if it
//! is broken.
//!
//! Must not know what a page shows.

use std::path::{Path, PathBuf};

use tristream_chaos::report;
use tristream_checker::recording::append;
use tristream_client::recording::{self, Note, Shortest};

use super::run::{Run, in_a_process};

/// Writes them beside the recording at `path`. `shrunk` is the same run with the fewest faults that
/// were found.
pub(super) fn write(
    path: &Path,
    seed: u64,
    run: &Run,
    shrunk: Option<&Run>,
) -> anyhow::Result<PathBuf> {
    let head = Note::Run(recording::Run {
        kind: "simulate".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        command: run.command(seed)?,
        seed: Some(seed),
        all_puts: true,
        expires: run.retention_seconds(seed)?.is_some(),
    });
    append(path, [head])?;
    if let Some(shrunk) = shrunk {
        let faults = shrunk.faults(seed)?.len();
        let of = run.faults(seed)?.len();
        if faults < of {
            let command = shrunk.command(seed)?;
            let page = shortest(path, seed, shrunk);
            let name =
                page.as_ref().ok().and_then(|page| Some(page.file_name()?.to_str()?.to_owned()));
            report::mention(page);
            append(path, [Note::Shortest(Shortest { command, faults, of, page: name })])?;
        }
    }
    report::of_own(path, None)
}

/// Records the run with the fewest faults beside the whole one, and gives its page.
fn shortest(whole: &Path, seed: u64, shrunk: &Run) -> anyhow::Result<PathBuf> {
    let path = whole.with_extension("shortest.jsonl");
    let run = Run { history: Some(path.clone()), log: None, full: false, ..shrunk.clone() };
    in_a_process(seed, &run)?;
    write(&path, seed, &run, None)
}
