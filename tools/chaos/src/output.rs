//! Shows a verdict in the terminal and in files.
//!
//! Must not call the cluster.

pub(crate) mod application;
mod files;
pub(crate) mod junit;
pub(crate) mod page;
mod summary;

use serde_json::json;
use tristream_checker::recording::Story;
use tristream_cli::screen;

/// Prints the object that `--json` gives instead of a verdict.
pub(crate) fn print_error_as_json(error: &anyhow::Error) {
    // The caller also reports it on standard error.
    let _ = screen::line(json!({"clean": false, "error": format!("{error:#}")}).to_string());
}

/// A breach, with the lines about it.
pub(crate) fn story_in_words(story: &Story) -> Vec<String> {
    let lines = story.lines.iter().map(|line| format!("        {line}"));
    std::iter::once(format!("    {}", story.what)).chain(lines).collect()
}
