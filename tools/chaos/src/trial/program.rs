//! One program of the user: a command with all the processes that it starts.
//!
//! Invariant: its process group ends when it is dropped, or when this process dies.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::{Instant, sleep};
use tristream_cli::screen;

use super::setting::{Setting, Variables};

/// Runs `$1`. A guard in the same group kills them all when standard input ends, whose other end
/// only the trial holds.
const GUARDED: &str = "exec 3<&0; ( (trap '' HUP TERM; read -r _ <&3; kill -KILL 0) & ); \
                       exec sh -c \"$1\" </dev/null 3<&-";
/// They would take precedence over the trial's key and endpoint, or spoil its signatures.
const WITHHELD: [&str; 5] = [
    "AWS_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_ENDPOINT_URL_DYNAMODB",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
];
/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(20);
const LAST_LINES: usize = 8;

pub(super) struct Program {
    pub(super) name: String,
    command: String,
    variables: Variables,
    /// Its standard output and standard error.
    log: PathBuf,
    /// `None` while it does not run.
    child: Option<Child>,
}

impl Program {
    /// It does not run yet.
    pub(super) fn new(
        name: String,
        command: &str,
        setting: &Setting,
        shared: &Variables,
    ) -> anyhow::Result<Program> {
        let mut variables = shared.clone();
        variables.push(("TRISTREAM_BY", name.clone().into()));
        variables.push(("TRISTREAM_HISTORY", std::path::absolute(setting.history(&name))?.into()));

        let log = setting.dir.join(format!("{name}.log"));
        Ok(Program { name, command: command.to_owned(), variables, log, child: None })
    }

    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        let log = File::options().append(true).create(true).open(&self.log);
        let log = log.with_context(|| format!("cannot write {}", self.log.display()))?;

        let mut command = Command::new("sh");
        command.args(["-c", GUARDED, "sh", &self.command]).process_group(0);
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        for name in WITHHELD {
            command.env_remove(name);
        }
        command.envs(self.variables.iter().cloned());

        self.child = Some(command.spawn().with_context(|| format!("cannot run {}", self.name))?);
        Ok(())
    }

    /// How it has ended by itself, if it has.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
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

    pub(super) fn pause(&self) {
        self.signal(Signal::STOP);
    }

    pub(super) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Lets it shut down, and kills what is left.
    pub(super) async fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.resume();

        let end = Instant::now() + GRACE;
        while self.child.is_some() && self.exit_status().is_none() && Instant::now() < end {
            sleep(POLL_PAUSE).await;
        }
        self.kill();
    }

    pub(super) fn kill(&mut self) {
        self.signal(Signal::KILL);
        if let Some(mut child) = self.child.take() {
            // An error means that it has already been waited for.
            let _ = child.wait();
        }
    }

    /// The guard keeps the group alive, so its ID cannot have gone to another.
    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            // An error means that the program has killed its whole group.
            let _ = kill_process_group(Pid::from_child(child), signal);
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
    }
}
