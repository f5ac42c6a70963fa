//! `tristream guard`: runs a command for a trial, and controls every process that it starts.
//!
//! The guard adopts their orphans, so a process stays its descendant even in a group or a session
//! of its own. Invariant: the guard exits only after all of them have ended, and kills them when
//! its standard input ends. Only its parent holds the other end.

use std::collections::{BTreeSet, HashMap};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};
use rustix::termios::{Action, tcflow};
use tristream_cli::own_binary;

/// The exit status of a process that a signal has ended is this plus its number, as in a shell.
pub(crate) const SIGNALED: i32 = 128;
const KILL_PAUSE: Duration = Duration::from_millis(10);
/// A runtime gets this long to pass a signal to its handler.
const SIGNAL_TIME: Duration = Duration::from_millis(50);

/// Set once the processes are told to shut down. They may then outlive the first of them.
static IS_SHUTTING_DOWN: AtomicBool = AtomicBool::new(false);

/// What a guard does to all processes. Each order is one byte on its standard input.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Order {
    Pause = b'p',
    Resume = b'r',
    /// It also ends a hold of their output.
    Terminate = b't',
}

/// Arguments of `tristream guard`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Run the command as this user.
    #[arg(long, requires = "gid")]
    uid: Option<u32>,
    /// Run it in this group.
    #[arg(long)]
    gid: Option<u32>,
    /// The command, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<std::ffi::OsString>,
}

/// The command that starts a guard. The caller adds its arguments.
pub(crate) fn command() -> anyhow::Result<Command> {
    let mut command = Command::new(own_binary::path()?);
    // In a group of its own, it survives the Ctrl-C that is meant for its parent.
    command.arg("guard").process_group(0).stdin(Stdio::piped());
    Ok(command)
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;

    let (program, words) = arguments.command.split_first().context("no command")?;
    let mut command = Command::new(program);
    command.args(words).process_group(0).stdin(Stdio::null());
    if let Some((uid, gid)) = arguments.uid.zip(arguments.gid) {
        command.uid(uid).gid(gid);
    }

    let first = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
    let first = Pid::from_child(&first);
    std::thread::spawn(move || obey(first));
    Ok(ExitCode::from(reap_all(first) as u8))
}

/// Returns the exit status of the command, when no process is left.
fn reap_all(first: Pid) -> i32 {
    let mut status = 0;
    loop {
        let (pid, ended) = match wait(WaitOptions::empty()) {
            Ok(Some(reaped)) => reaped,
            Ok(None) | Err(Errno::INTR) => continue,
            Err(_) => return status,
        };
        let signaled = || SIGNALED + ended.terminating_signal().unwrap_or_default();
        let own = ended.exit_status().unwrap_or_else(signaled);
        let is_shutting_down = IS_SHUTTING_DOWN.load(Ordering::SeqCst);

        // SIGTERM ends a shell at once, while the program in it may shut down in good order.
        let outlived_shell = is_shutting_down && status > SIGNALED;
        if pid == first || outlived_shell {
            status = own;
        }
        if pid == first && !is_shutting_down {
            std::thread::spawn(move || kill_all(first));
        }
    }
}

fn obey(first: Pid) -> ! {
    for order in std::io::stdin().lock().bytes().map_while(Result::ok) {
        if order == Order::Pause as u8 {
            signal_all(first, Signal::STOP);
        } else if order == Order::Resume as u8 {
            signal_all(first, Signal::CONT);
        } else if order == Order::Terminate as u8 {
            IS_SHUTTING_DOWN.store(true, Ordering::SeqCst);
            signal(first, &descendants(), Signal::TERM);
            signal_all(first, Signal::CONT);

            // The trial may hold the output, so that the signal arrives in the middle of the work.
            std::thread::sleep(SIGNAL_TIME);
            let _ = tcflow(std::io::stdout(), Action::OOn);
        }
    }
    kill_all(first)
}

/// It goes on until the guard exits.
fn kill_all(first: Pid) -> ! {
    loop {
        // No process may notice the death of another one, and act on it.
        signal_all(first, Signal::STOP);
        signal_all(first, Signal::KILL);
        std::thread::sleep(KILL_PAUSE);
    }
}

/// Also reaches the processes that are started meanwhile.
fn signal_all(first: Pid, which: Signal) {
    let mut reached = BTreeSet::new();
    loop {
        let new = BTreeSet::from_iter(descendants().difference(&reached).copied());
        signal(first, &new, which);
        if new.is_empty() || which == Signal::CONT {
            return;
        }
        reached.extend(new);
    }
}

/// An error means that a process has ended. Without /proc, only the first one's group is known.
fn signal(first: Pid, processes: &BTreeSet<i32>, which: Signal) {
    if !std::path::Path::new("/proc/self").exists() {
        let _ = kill_process_group(first, which);
    }
    for pid in processes.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _ = kill_process(pid, which);
    }
}

fn descendants() -> BTreeSet<i32> {
    let mut children: HashMap<i32, Vec<i32>> = HashMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if let Some(parent) = parent_of(pid) {
            children.entry(parent).or_default().push(pid);
        }
    }

    let mut found = BTreeSet::new();
    let mut open = vec![getpid().as_raw_pid()];
    while let Some(parent) = open.pop() {
        let next = children.remove(&parent).unwrap_or_default();
        found.extend(&next);
        open.extend(next);
    }
    found
}

/// In `stat`, the parent follows the name, which may have any characters, and the state.
fn parent_of(pid: i32) -> Option<i32> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}
