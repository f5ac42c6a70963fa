//! How `tristream node` runs its own command again: in place of this process, or as its child.

use std::ffi::CString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use rustix::process::{Pid, Signal, kill_process};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{own_binary, screen};

/// Like [`at_once`], after the log's last lines are written.
pub(super) fn gracefully() -> anyhow::Error {
    screen::log::flush();
    at_once()
}

/// Replaces this process by the same command, so that no supervisor is needed. A rejoin is over by
/// now. As with SIGKILL, the kernel ends all threads wherever they are, and closes all files and
/// sockets.
///
/// The standard library's `exec` first makes SIGPIPE fatal again, while other threads may still
/// write to closed sockets.
pub(super) fn at_once() -> anyhow::Error {
    let words = std::env::args_os().filter(|word| word != "--rejoin");
    // The arguments of a process cannot contain a NUL.
    let words = Vec::from_iter(words.flat_map(|word| CString::new(word.into_encoded_bytes())));
    let Err(error) = nix::unistd::execvp(words.first().map_or(c"", CString::as_c_str), &words);
    anyhow!("the node cannot restart itself ({}): start it again", io::Error::from(error))
}

/// Runs the same command as a child, passes requests to stop on to it, and returns its exit status.
pub(super) async fn as_child(signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let mut command = tokio::process::Command::new(own_binary::path()?);
    let child = command.args(std::env::args_os().skip(1)).spawn();
    let mut child = child.context("cannot start the node's process")?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("it has no ID")?;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            () = signals.next() => {
                kill_process(pid, Signal::TERM)?;
                // A fault may have paused it.
                kill_process(pid, Signal::CONT)?;
            }
        }
    };
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
