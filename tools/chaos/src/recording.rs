//! Writes down what the clients of a run did and saw.
//!
//! Must not judge.

pub(crate) mod fault_log;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tristream_checker::history::{History, with};
use tristream_checker::recording::{self, FaultNote};
use tristream_cli::when;
use tristream_client::recording::Note;

use crate::run::{Load, Run};

/// Writes the whole recording or nothing, because a part could pass `verify`.
pub(crate) fn record(run: &Run<'_>, load: &Load, path: &Path) -> anyhow::Result<()> {
    let cause = || format!("cannot write the recording to {}", path.display());
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    let mut file = BufWriter::new(file.with_context(cause)?);
    let stream = load.stream.to_string();
    let begun_ms = when::now().0 - run.now_ms();
    let written = with(&run.observed.history, |history| {
        recording::write_with_faults(
            history,
            &fault_notes(run, history),
            &stream,
            begun_ms,
            &mut file,
        )?;
        anyhow::Ok(file.flush()?)
    });
    if written.is_err() {
        let _ = file.into_parts().0.set_len(0);
    }
    written.with_context(cause)
}

/// The lines about those faults of which the history still has notes. Rounds have renumbered its
/// events, so each line is placed by its time.
fn fault_notes(run: &Run<'_>, history: &History) -> Vec<FaultNote> {
    let first = history.asides().iter().find(|it| matches!(it.note, Note::FaultBegins { .. }));
    let since = first.map(|first| first.at.saturating_sub(Duration::from_secs(1)));

    let mut notes = run.observed.notes.borrow().clone();
    notes.retain(|note| Some(note.at) >= since);
    for note in &mut notes {
        note.after = history.events_until(note.at.as_millis() as u64 + 1);
    }
    notes
}
