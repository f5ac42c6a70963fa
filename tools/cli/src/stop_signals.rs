//! The signals that end a command which must leave things in order: SIGINT (Ctrl-C), SIGTERM and
//! SIGHUP (the terminal was closed).
//!
//! Invariant: a SIGHUP that the process ignored from its start, as under `nohup`, stays ignored.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The listeners for these signals.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if the process ignores SIGHUP.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// From here on these signals do not end the process by themselves.
    pub fn listen() -> anyhow::Result<StopSignals> {
        let hangup = if is_hangup_ignored() { None } else { Some(SignalKind::hangup()) };
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?,
            terminate: signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?,
            hangup: hangup.map(signal).transpose().context("cannot listen for SIGHUP")?,
        })
    }

    /// Waits for any of the signals.
    pub async fn next(&mut self) {
        let StopSignals { interrupt, terminate, hangup } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hung_up => {}
        }
    }

    /// Waits for a signal by which somebody insists. SIGHUP is none: for one closed terminal it may
    /// come twice, from the shell and from the system.
    pub async fn next_urgent(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Whether this process ignores SIGHUP. To be asked before the first
/// `signal(SignalKind::hangup())`, which ends that.
fn is_hangup_ignored() -> bool {
    match fs::read_to_string("/proc/self/status") {
        Ok(status) => status_ignores_hangup(&status),
        Err(_) => child_ignores_hangup(),
    }
}

fn status_ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP is signal 1, the lowest bit.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

/// For a system without /proc: a child inherits which signals are ignored, so a shell that survives
/// its own SIGHUP ignores it.
fn child_ignores_hangup() -> bool {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "kill -HUP $$"]).stdin(Stdio::null()).stdout(Stdio::null());
    shell.status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    /// Set for the process that signals itself.
    const ALONE: &str = "HANGUP_EXPECTED";

    /// Runs `hangup_alone` in a process of its own, because a signal is for the whole process.
    /// `before` is a command of the shell that starts it.
    fn run_alone(before: &str, expected: &str) {
        let program = std::env::current_exe().expect("this test");
        let output = Command::new("/bin/sh")
            .args(["-c", &format!("{before} exec \"$0\" \"$@\"")])
            .arg(program)
            .args(["--exact", "stop_signals::tests::hangup_alone", "--nocapture"])
            .env(ALONE, expected)
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{before:?}: {output:?}");
    }

    #[tokio::test]
    async fn hangup_alone() {
        let Ok(expected) = std::env::var(ALONE) else { return };
        assert_eq!(child_ignores_hangup(), is_hangup_ignored(), "both ways to ask agree");
        let mut signals = StopSignals::listen().expect("listens");
        assert_eq!(signals.hangup.is_none(), expected == "ignored");
        kill_process(getpid(), Signal::HUP).expect("signalled");
        if expected == "ignored" {
            kill_process(getpid(), Signal::TERM).expect("signalled");
        }
        signals.next().await;
    }

    #[test]
    fn a_closed_terminal_stops_the_command() {
        // Whoever runs the tests may ignore SIGHUP, too.
        run_alone("", if is_hangup_ignored() { "ignored" } else { "stops" });
    }

    #[test]
    fn nohup_goes_on_working() {
        run_alone("trap '' HUP;", "ignored");
    }
}
