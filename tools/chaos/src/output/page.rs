//! Writes the HTML page of a recording.
//!
//! Invariants: a page never replaces a recording; one whose name the user did not choose replaces
//! only another page, and the command does not fail for want of it. Must not know what a page
//! shows.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use tristream_checker::report::{self, Proof};
use tristream_cli::screen;

/// Writes to `output`, or else beside the first of the recordings. Gives the path.
pub(crate) fn write(
    proof: &Proof,
    files: &[PathBuf],
    output: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let path = output.map_or_else(|| files[0].with_extension("html"), Path::to_owned);
    check_path(&path, files, output)?;
    proof.write(&path)?;
    Ok(path)
}

/// Fails if a page must not be written to this path.
pub(crate) fn check_path(
    path: &Path,
    files: &[PathBuf],
    output: Option<&Path>,
) -> anyhow::Result<()> {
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
            output.is_some() || report::is_page(path),
            "{shown} is not the page of a run: move it, or name a file with `report -o`"
        );
    }
    Ok(())
}

/// Says on standard error where the page is, or why there is none.
pub fn mention(page: anyhow::Result<PathBuf>) {
    screen::say(match page {
        Ok(path) => format!("page: {}", path.display()),
        Err(error) => format!("no page was written: {error:#}"),
    });
}
