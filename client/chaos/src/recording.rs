//! Writes down what the clients of a run did and saw.
//!
//! Must not judge.

pub(crate) mod fault_log;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use tristream_checker::history::with;
use tristream_checker::recording;
use tristream_cli::when;

use crate::run::{Load, Run};

/// Writes the whole recording or nothing, because a part could pass `verify`.
pub(crate) fn record(run: &Run<'_>, load: &Load, path: &Path) -> anyhow::Result<()> {
    let cause = || format!("cannot write the recording to {}", path.display());
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    let mut file = BufWriter::new(file.with_context(cause)?);
    let stream = load.stream.to_string();
    let begun_ms = when::now().0 - run.now_ms();
    let written = with(&run.history, |history| {
        recording::write_with_faults(history, &run.notes.borrow(), &stream, begun_ms, &mut file)?;
        anyhow::Ok(file.flush()?)
    });
    if written.is_err() {
        let _ = file.into_parts().0.set_len(0);
    }
    written.with_context(cause)
}
