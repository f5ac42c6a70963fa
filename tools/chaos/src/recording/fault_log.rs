//! `chaos --faults-only --history`: records the faults for the report of the user's own
//! application.
//!
//! Invariants: it only appends whole lines, so the application may share the file. An error never
//! ends the faults early.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch::Sender;
use tokio::time::sleep;
use tristream_checker::history::with;
use tristream_cli::when;
use tristream_client::domain::StreamName;
use tristream_client::recording::{Event, FORMAT, Line, Note};

use crate::run::leaders;
use crate::run::outcome::Outcome;
use crate::run::{Run, failure};

const WRITE_PAUSE: Duration = Duration::from_millis(100);

struct Log<'a> {
    run: &'a Run<'a>,
    file: File,
    by: String,
    begun_ms: u64,
    /// How many of the run's notes are in the file.
    written: usize,
}

/// Runs `faults`, and records them if there is a path. With a stream, it also records its shards
/// and their leaders.
pub(crate) async fn during(
    run: &Run<'_>,
    path: Option<&Path>,
    stream: Option<&StreamName>,
    faults: impl Future<Output = Outcome>,
) -> anyhow::Result<Outcome> {
    let Some(path) = path else { return Ok(faults.await) };
    let cause = || format!("cannot record to {}", path.display());
    let mut log = Log::open(run, path, stream).with_context(cause)?;
    let follow = async {
        if let Some(stream) = stream {
            // Without the leaders, the report shows the shards as not observed.
            let _ =
                leaders::of_stream(run.cluster, stream, &run.observed.history, &Sender::default())
                    .await;
        }
    };
    let record = async {
        // The last call below reports an error that persists.
        while log.catch_up().is_ok() {
            sleep(WRITE_PAUSE).await;
        }
        std::future::pending().await
    };
    let mut outcome = tokio::select! {
        outcome = faults => outcome,
        ((), never) = futures::future::join(Box::pin(follow), record) => never,
    };
    with(&run.observed.history, |history| history.note(Note::End));
    outcome.failures.extend(failure(log.catch_up().with_context(cause)));
    Ok(outcome)
}

impl<'a> Log<'a> {
    fn open(run: &'a Run<'a>, path: &Path, stream: Option<&StreamName>) -> anyhow::Result<Self> {
        let file = File::options().append(true).create(true).open(path)?;
        let by = format!("chaos-{:08x}", rand::random::<u32>());
        let mut log = Log { run, file, by, begun_ms: when::now().0 - run.now_ms(), written: 0 };
        let stream = stream.map(ToString::to_string).unwrap_or_default();
        log.write(Duration::ZERO, Event::Begin { format: FORMAT, stream })?;
        let durability = run.cluster.durability.to_string();
        log.write(Duration::ZERO, Event::Note(Note::Durability { durability }))?;
        Ok(log)
    }

    fn catch_up(&mut self) -> anyhow::Result<()> {
        for aside in
            with(&self.run.observed.history, |history| history.asides()[self.written..].to_vec())
        {
            if let Note::FaultBegins { what, .. } = &aside.note {
                self.write(aside.at, Event::Fault { what: format!("begins: {what}") })?;
            }
            self.write(aside.at, Event::Note(aside.note))?;
            self.written += 1;
        }
        Ok(())
    }

    fn write(&mut self, at: Duration, event: Event) -> anyhow::Result<()> {
        let line =
            Line { at_ms: self.begun_ms + at.as_millis() as u64, by: self.by.clone(), event };
        Ok(self.file.write_all((serde_json::to_string(&line)? + "\n").as_bytes())?)
    }
}
