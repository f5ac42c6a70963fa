//! Reads a small text file that the user has named.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::Context;
use tristream_http::text;

/// The text of a file, or of standard input if the path is `-`, with LF as the end of a line.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let text = if path == Path::new("-") {
        text::read(io::stdin())
    } else {
        File::open(path).map_err(Into::into).and_then(text::read)
    };
    text.with_context(|| format!("cannot read {}", path.display()))
}
