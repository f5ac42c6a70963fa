//! Appends the lines of the audit log to `audit.jsonl` or `unauthenticated.jsonl`, and rotates these files.
//!
//! Invariants: the files take a bounded amount of space, and trouble with them never stops the node.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tristream_base::metrics::Metrics;
use tristream_boxed::boxed;

use super::{Audit, Line, SUM_EVERY};

/// A file is rotated when it has this size, and this many old ones are kept.
const FILE_BYTES: u64 = 16 << 20;
const OLD_FILES: u32 = 7;
/// The most lines in one write.
const BATCH_LINES: usize = 1_024;
const SUBJECT: &str = "audit";

/// Writes the lines of an [`Audit`].
pub struct Writer {
    /// The log.
    pub audit: Audit,
    /// Its lines.
    pub lines: mpsc::Receiver<Line>,
    /// The directory of the files.
    pub dir: PathBuf,
    /// Receives each line too.
    pub copies: Option<mpsc::Sender<String>>,
    /// Takes the warning.
    pub metrics: Arc<Metrics>,
}

impl Writer {
    /// Writes until `stop`, and then what is left.
    #[boxed]
    pub async fn run(mut self, stop: CancellationToken) {
        let mut sums = tokio::time::interval(SUM_EVERY);
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                _ = self.lines.recv_many(&mut batch, BATCH_LINES) => self.write(batch).await,
                _ = sums.tick() => self.audit.flush(),
                () = stop.cancelled() => break,
            }
        }
        self.audit.flush();
        self.lines.close();
        let rest = std::iter::from_fn(|| self.lines.try_recv().ok()).collect();
        self.write(rest).await;
    }

    async fn write(&self, lines: Vec<Line>) {
        let (unauthenticated, others) = lines.into_iter().partition(|it| it.is_unauthenticated);
        self.write_to("audit", others).await;
        self.write_to("unauthenticated", unauthenticated).await;
    }

    async fn write_to(&self, name: &'static str, lines: Vec<Line>) {
        let batch: Vec<String> = lines.into_iter().map(|line| line.text).collect();
        if batch.is_empty() {
            return;
        }
        let (dir, text, count) = (self.dir.clone(), batch.join("\n") + "\n", batch.len() as u64);
        let written =
            tokio::task::spawn_blocking(move || append(&dir, name, &text, FILE_BYTES)).await;
        match written.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => self.metrics.warnings().clear(SUBJECT),
            Err(error) => {
                self.audit.0.dropped.inc_by(count);
                let text = format!("cannot write the audit log in {}: {error}", self.dir.display());
                self.metrics.warnings().set(SUBJECT, text);
            }
        }
        if let Some(copies) = &self.copies {
            let lost = batch.into_iter().filter_map(|line| copies.try_send(line).err());
            self.audit.0.dropped.inc_by(lost.count() as u64);
        }
    }
}

/// Opens the file for each batch, so that an operator may move it away at any time.
pub(super) fn append(dir: &Path, name: &str, text: &str, file_bytes: u64) -> io::Result<()> {
    let path = |age: u32| match age {
        0 => dir.join(format!("{name}.jsonl")),
        _ => dir.join(format!("{name}.{age}.jsonl")),
    };
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    if fs::metadata(path(0)).is_ok_and(|file| file.len() >= file_bytes) {
        for age in (0..OLD_FILES).rev().filter(|age| path(*age).exists()) {
            fs::rename(path(age), path(age + 1))?;
        }
    }
    let mut file =
        File::options().read(true).append(true).create(true).mode(0o600).open(path(0))?;
    // A crash or a full disk may have cut the last line short.
    let mut last = [b'\n'];
    if let Some(end) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, end)?;
    } else {
        // The file is new, and its directory may be too.
        [dir, &dir.join("..")].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())?;
    }
    if last != [b'\n'] {
        file.write_all(b"\n")?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_data()
}
