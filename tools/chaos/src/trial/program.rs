//! One program of the user: a command with all the processes that it starts.
//!
//! Invariant: they all end when it is dropped, or when this process dies.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};
use tristream_checker::recording::trial::testimony::End;
use tristream_cli::screen;

use super::notebook::{Notebook, PRODUCER};
use super::setting::{Launcher, Setting};
use super::terminal::Terminal;
use crate::guard::{Order, SIGNALED};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(3);
/// Processes that have not ended so long after SIGKILL are beyond the trial's reach.
const KILL_MAX: Duration = Duration::from_secs(20);
const POLL_PAUSE: Duration = Duration::from_millis(5);
const LAST_LINES: usize = 8;

pub(super) struct Program {
    pub(super) name: String,
    /// Its number in the notebook.
    number: usize,
    notebook: Notebook,
    command: String,
    launcher: Launcher,
    /// Its standard output and standard error.
    log: PathBuf,
    /// `None` while it does not run.
    guard: Option<Child>,
    terminal: Option<Terminal>,
    pub(super) is_paused: bool,
}

impl Program {
    /// It does not run yet.
    pub(super) fn new(
        number: usize,
        command: &str,
        mut launcher: Launcher,
        setting: &Setting,
        notebook: Notebook,
    ) -> anyhow::Result<Program> {
        let name = notebook.lock().name_of(number).to_string();
        launcher.set("TRISTREAM_BY", &name);
        launcher.set("TRISTREAM_HISTORY", std::path::absolute(setting.history(&name))?);

        Ok(Program {
            log: setting.dir.join(format!("{name}.log")),
            name,
            number,
            notebook,
            command: command.to_owned(),
            launcher,
            guard: None,
            terminal: None,
            is_paused: false,
        })
    }

    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        let log = File::options().append(true).create(true).open(&self.log);
        let log = log.with_context(|| format!("cannot write {}", self.log.display()))?;

        let mut output = log.try_clone()?;
        if self.number != PRODUCER {
            let notebook = self.notebook.clone();
            let terminal = Terminal::open(output, move |line| notebook.lock().add_printed(line));
            let terminal = terminal.context("cannot open a terminal for the consumer's output")?;
            output = terminal.device()?;
            self.terminal = Some(terminal);
        }

        self.notebook.lock().begin_run(self.number);
        let guard = self.launcher.command(&self.command)?.stdout(output).stderr(log).spawn();
        self.guard = Some(guard.with_context(|| format!("cannot run {}", self.name))?);
        self.is_paused = false;
        Ok(())
    }

    /// How it has ended by itself, if it has. That is told once.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.guard.as_mut()?.try_wait().ok()??;
        self.finish(if status.success() { End::Exited } else { End::Failed });
        Some(status)
    }

    /// The end of its output, indented.
    pub(super) fn last_words(&self) -> String {
        let output = std::fs::read(&self.log).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        let lines = Vec::from_iter(output.lines());

        let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
        let last = last.iter().map(|line| format!("\n    {}", screen::harmless(line)));
        format!("{}:{}", self.log.display(), String::from_iter(last))
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.order(if is_paused { Order::Pause } else { Order::Resume });
        }
    }

    /// While its output is held, it is blocked at its next line.
    pub(super) fn hold_output(&self, is_held: bool) {
        if let Some(terminal) = &self.terminal {
            terminal.set_held(is_held);
        }
    }

    /// Sends SIGTERM, and kills what is left after a while.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        if self.guard.is_none() {
            return Ok(());
        }

        self.order(Order::Terminate);
        let Some(status) = self.wait(GRACE).await else { return self.kill().await };
        let by_signal = [Signal::TERM, Signal::INT].map(|signal| SIGNALED + signal.as_raw());
        self.finish(match status.code() {
            Some(0) => End::ShutDown,
            Some(code) if !by_signal.contains(&code) => End::Failed,
            _ => End::Terminated,
        });
        Ok(())
    }

    /// Returns when every process has ended.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        guard.stdin = None;

        let has_ended = self.wait(KILL_MAX).await.is_some();
        ensure!(
            has_ended,
            "a process of {} survives SIGKILL, as one of another user does",
            self.name
        );
        self.finish(End::Killed);
        Ok(())
    }

    async fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        let end = Instant::now() + limit;
        loop {
            let status = self.guard.as_mut()?.try_wait().ok()?;
            if status.is_some() || Instant::now() >= end {
                return status;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    fn finish(&mut self, end: End) {
        self.guard = None;
        if let Some(terminal) = self.terminal.take() {
            terminal.close();
        }
        self.notebook.lock().end_run(self.number, end);
    }

    fn order(&mut self, order: Order) {
        if let Some(orders) = self.guard.as_mut().and_then(|guard| guard.stdin.as_mut()) {
            // An error means that the program has ended, which `exit_status` tells.
            let _ = orders.write_all(&[order as u8]);
        }
    }
}
