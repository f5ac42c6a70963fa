//! The process of one node: starts it, waits for its end, kills it, and reads the end of its log.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use tristream_cli::{InitialStreams, own_binary};

use super::layout::Place;
use crate::cli::{streams, zone_delay};

/// Lines of the log that are shown when a node fails, and the bytes in which they are searched.
const TAIL_LINES: usize = 12;
const TAIL_BYTES: u64 = 16 << 10;

pub(super) struct Child {
    process: tokio::process::Child,
    pub(super) pid: u32,
    /// Length of the log before this start.
    pub(super) log_from: u64,
}

impl Child {
    /// Starts the node of `place` with this program. Its output goes to its log file.
    /// The memory of the machine is divided among `nodes`.
    pub(super) fn spawn(
        place: &Place,
        nodes: usize,
        streams: &InitialStreams,
        flags: impl Iterator<Item = &'static str>,
    ) -> anyhow::Result<Child> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&place.log)
            .with_context(|| format!("cannot write {}", place.log.display()))?;
        let log_from = log.metadata().map_or(0, |metadata| metadata.len());
        let program = own_binary::path().context("cannot find the path of this binary")?;
        let process = tokio::process::Command::new(&program)
            .args(["node", "--detailed-exit-status"])
            .arg("--config")
            .arg(&place.config)
            .args(flags)
            .env("NO_COLOR", "1")
            .env_remove("TRISTREAM_PROXY_LISTEN")
            .env_remove(zone_delay::VARIABLE)
            .env("TRISTREAM_NODES_ON_MACHINE", nodes.to_string())
            .env(streams::VARIABLE, streams.to_string())
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("cannot share the log")?)
            .stderr(log)
            // In a process group of its own, so that Ctrl-C at the terminal signals only `up`,
            // which then stops the nodes.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start node {}", place.name))?;
        let pid = process.id().context("the node exited immediately")?;
        Ok(Child { process, pid, log_from })
    }

    /// Waits for the end of the process. Until then the system cannot reuse its id.
    pub(super) async fn wait(mut self) -> io::Result<ExitStatus> {
        self.process.wait().await
    }
}

/// Signals a process for which `wait` has not returned yet.
pub(super) fn kill(pid: u32, signal: Signal) {
    // An error means that the process has just ended.
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// The last lines of a node's log since `from`, indented.
pub(super) fn log_tail(place: &Place, from: u64) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(&place.log)?;
        let end = fs::metadata(&place.log)?.len();
        file.seek(SeekFrom::Start(from.max(end.saturating_sub(TAIL_BYTES))))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let text = match read() {
        Ok(bytes) => last_lines(&String::from_utf8_lossy(&bytes)),
        Err(error) => format!("  (its log cannot be read: {error})"),
    };
    format!("{text}\n  (from {})", place.log.display())
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    match tail {
        [] => "  (it logged nothing)".to_owned(),
        lines => lines.iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n"),
    }
}

/// `exit status: 1` or `signal: 9 (SIGKILL)`.
pub(super) fn ending(status: std::io::Result<ExitStatus>) -> String {
    match status {
        Ok(status) => status.to_string(),
        Err(error) => format!("exit status unknown: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_lines_of_this_start_are_shown() {
        let dir = tempfile::tempdir().expect("a directory");
        let place = Place {
            number: 0,
            name: "az-a".to_owned(),
            dir: dir.path().to_owned(),
            config: dir.path().join("node.toml"),
            log: dir.path().join("node.log"),
            kinesis: String::new(),
            kinesis_listen: None,
            peer: String::new(),
        };
        fs::write(&place.log, "earlier\n").expect("written");
        assert!(log_tail(&place, 8).starts_with("  (it logged nothing)"));
        let lines: String = (0..20).map(|i| format!("line {i}\n")).collect();
        fs::write(&place.log, format!("earlier\n{lines}")).expect("written");
        let tail = log_tail(&place, 8);
        assert!(tail.starts_with("  line 8\n"), "{tail}");
        assert!(tail.contains("\n  line 19\n"), "{tail}");
        assert!(!log_tail(&place, 0).contains("earlier"));
    }
}
