//! Runs the command of `--output` again and again, to see what the consumer has produced.

use std::collections::HashMap;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tristream_cli::screen;

use super::notebook::Notebook;
use super::setting::Launcher;

/// The least pause between two runs. It is longer for a slow command, which would else keep a core
/// busy.
const PAUSE: Duration = Duration::from_millis(200);
const RUN_MAX: Duration = Duration::from_secs(60);

pub(super) struct OutputCommand {
    reader: Arc<Reader>,
    task: JoinSet<()>,
}

struct Reader {
    command: String,
    launcher: Launcher,
    notebook: Notebook,
    /// How often each line was there before the trial.
    earlier: HashMap<String, usize>,
    /// Why the last run has failed, if it has. The consumer may have yet to create its table.
    failure: Mutex<Option<String>>,
}

impl OutputCommand {
    pub(super) async fn start(command: &str, launcher: Launcher, notebook: Notebook) -> Self {
        let command = command.to_owned();
        let failure = Mutex::default();
        let mut reader = Reader { command, launcher, notebook, earlier: HashMap::new(), failure };
        for line in reader.run().await.unwrap_or_default() {
            *reader.earlier.entry(line).or_default() += 1;
        }

        let reader = Arc::new(reader);
        let mut task = JoinSet::new();
        task.spawn(reader.clone().follow());
        OutputCommand { reader, task }
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.reader.failure.lock().clone()
    }

    /// Runs it for the last time.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        self.task.shutdown().await;
        self.reader.read().await
    }
}

impl Reader {
    async fn follow(self: Arc<Reader>) {
        loop {
            let begun = Instant::now();
            let failure = self.read().await.err();
            *self.failure.lock() = failure.map(|error| format!("{error:#}"));
            sleep(PAUSE.max(2 * begun.elapsed())).await;
        }
    }

    async fn read(&self) -> anyhow::Result<()> {
        let mut lines = self.run().await?;
        let mut earlier = self.earlier.clone();
        lines.retain(|line| {
            let Some(left @ 1..) = earlier.get_mut(line) else { return true };
            *left -= 1;
            false
        });
        self.notebook.lock().set_listed(lines);
        Ok(())
    }

    async fn run(&self) -> anyhow::Result<Vec<String>> {
        let mut command = tokio::process::Command::from(self.launcher.command(&self.command)?);
        let mut guard = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

        // The guard kills the command when this is dropped.
        let _orders = guard.stdin.take();
        let output = timeout(RUN_MAX, guard.wait_with_output()).await;
        let output = output.context("the command of --output did not end within a minute")??;

        let said = screen::harmless(String::from_utf8_lossy(&output.stderr).trim()).to_string();
        ensure!(
            output.status.success(),
            "the command of --output failed ({}): {said}",
            output.status
        );
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
    }
}
