//! Pauses, resumes, kills and revives the processes of the nodes that a `tristream up` on this
//! machine runs.
//!
//! Invariant: it signals only processes that a pid file in the cluster's directory names.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::{Done, Halt, Nodes, halt_end, own_halt, unknown_node};
use crate::stop_signals::StopSignals;
use crate::{durable, pid_file, screen, shell};

/// How long to wait until a killed process is gone, or a new one runs.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(60);
/// The zones of `tristream up`.
const UP_ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];
/// The file in which `up` lists the nodes that have left its cluster, one name on each line.
const REMOVED: &str = "up.removed";
pub(super) const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// The directory of a cluster.
pub(super) struct UpDirectory {
    pub(super) dir: PathBuf,
    names: Vec<String>,
}

impl UpDirectory {
    /// Opens the directory of a `tristream up`. Fails if the directory holds no cluster.
    pub(super) fn open(dir: &Path) -> anyhow::Result<UpDirectory> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.path().join("node.toml").is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        // A running `up` also restarts a node whose directory was deleted.
        if pid_file::up(dir).is_some() {
            names.extend(UP_ZONES.map(str::to_owned));
        }
        names.sort_unstable();
        names.dedup();
        if names.is_empty() {
            bail!(
                "{} contains no cluster of `tristream up`: specify its directory with --data-dir",
                dir.display()
            );
        }
        Ok(UpDirectory { dir: dir.to_owned(), names })
    }

    /// Whether a command is meant for the processes in `dir`, and not for the fault API at
    /// `endpoints`. A directory that the user has named is never exchanged for another cluster.
    pub(super) fn is_meant(dir: &Path, endpoints: &[String]) -> bool {
        let default = std::env::var_os("TRISTREAM_UP_DIR").filter(|it| !it.is_empty());
        if dir != default.unwrap_or_else(|| "tristream-data".into()) {
            return true;
        }
        let Ok(directory) = UpDirectory::open(dir) else { return false };
        let settings = |name| std::fs::read_to_string(dir.join(name).join("node.toml")).ok();
        let settings: String = directory.names.iter().filter_map(settings).collect();
        let is_here = |endpoint: &String| {
            let endpoint = endpoint.trim_start_matches("http://");
            let is_loopback =
                ["127.", "localhost:", "[::1]"].iter().any(|it| endpoint.starts_with(it));
            let from = if is_loopback { endpoint.rfind(':').unwrap_or(0) } else { 0 };
            settings.contains(&format!("{}\"", &endpoint[from..]))
        };
        let is_default = endpoints.join(",") == crate::endpoints::DEFAULT;
        !directory.is_stopped() && (is_default || endpoints.iter().any(is_here))
    }

    pub(super) fn check(&self, names: &[String]) -> anyhow::Result<()> {
        match names.iter().find(|name| !self.names.contains(name)) {
            Some(strange) => {
                let are_zones = self.names.iter().all(|name| UP_ZONES.contains(&name.as_str()));
                Err(unknown_node(strange, &self.names, are_zones))
            }
            None => Ok(()),
        }
    }

    /// The process that runs a node.
    fn node(&self, name: &str) -> Option<Pid> {
        pid_file::node(&self.dir.join(name))
    }

    /// The process of the `tristream up` that started the nodes.
    pub(super) fn up(&self) -> Option<Pid> {
        pid_file::up(&self.dir)
    }

    /// What keeps a node from running, as far as the system can tell.
    pub(super) fn halted(&self, name: &str) -> Option<Halt> {
        match self.node(name) {
            Some(pid) => is_in_state(pid, ['T', 't'])?.then_some(Halt::Pause),
            None => Some(Halt::Kill),
        }
    }

    /// Whether a dead node has left the cluster, so that `up` does not restart it.
    fn is_removed(&self, name: &str) -> bool {
        let names = std::fs::read_to_string(self.dir.join(REMOVED)).unwrap_or_default();
        names.lines().any(|removed| removed == name)
    }

    /// Whether no process of the cluster runs.
    pub(super) fn is_stopped(&self) -> bool {
        self.up().is_none() && self.names.iter().all(|name| self.node(name).is_none())
    }

    fn must_run(&self, name: &str) -> anyhow::Result<Pid> {
        let how =
            || format!("node {name} is not running: start it with {}", self.start_command(name));
        self.node(name).with_context(how)
    }

    fn start_command(&self, name: &str) -> String {
        let config = self.dir.join(name).join("node.toml");
        format!("`tristream node --config {}`", shell::quoted(&config))
    }
}

/// Tells `tristream fault heal` which nodes have left the cluster of `up` in `dir`.
pub fn record_removed(dir: &Path, names: &[String]) {
    let file = dir.join(REMOVED);
    let lines = names.iter().map(|name| format!("{name}\n"));
    // A full disk must not stop `up`, and no list is better than an outdated one.
    if durable::write(&file, String::from_iter(lines).as_bytes(), 0o666).is_err() {
        let _ = std::fs::remove_file(file);
    }
}

/// The command that restarts the dead nodes of the `up` in `dir`.
pub fn heal_command(dir: &Path) -> String {
    if dir == Path::new("tristream-data") {
        "`tristream fault heal`".to_owned()
    } else {
        format!("`tristream fault heal --data-dir {}`", shell::quoted(dir))
    }
}

/// The zone of a node of `tristream up`, whose name begins with it.
pub(super) fn zone_of(name: &str) -> Option<&'static str> {
    UP_ZONES.into_iter().find(|zone| name.starts_with(zone))
}

/// Whether a process is paused. `true` if the system cannot tell.
pub(super) fn may_be_stopped(pid: Pid) -> bool {
    is_in_state(pid, ['T', 't']).unwrap_or(true)
}

/// Whether a killed process is gone. (Its command line disappears earlier than its open files.)
fn is_gone(pid: Pid) -> bool {
    test_kill_process(pid).is_err() || is_in_state(pid, ['Z', 'X']).unwrap_or(false)
}

/// Whether a process is in one of these states. `None` if the system cannot tell.
fn is_in_state(pid: Pid, states: [char; 2]) -> Option<bool> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    Some(stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(states)))
}

fn signal(name: &str, pid: Pid, signal: Signal) -> anyhow::Result<()> {
    kill_process(pid, signal)
        .with_context(|| format!("cannot signal node {name} (process {pid:?})"))
}

/// Runs `act` while a node is paused, and then kills the node, also if `act` fails. Meanwhile the
/// node keeps the lock of its directory, so no other process can start there.
pub(super) async fn kill_after(
    directory: &UpDirectory,
    name: &str,
    act: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let pid = directory.must_run(name)?;
    let _deferred = StopSignals::listen()?;
    signal(name, pid, Signal::STOP)?;
    let paused = wait_until(&format!("node {name} to pause"), || may_be_stopped(pid)).await;
    let acted = paused.and_then(|()| act());
    signal(name, pid, Signal::KILL)?;
    wait_until(&format!("node {name} to exit"), || is_gone(pid)).await?;
    acted
}

pub(super) async fn pause(nodes: Nodes, json: bool) -> anyhow::Result<ExitCode> {
    let Nodes { az, last, data_dir } = nodes;
    let directory = UpDirectory::open(&data_dir)?;
    directory.check(&az)?;
    let last = last.map(Last::begin).transpose()?;
    let pids = az.iter().filter_map(|name| directory.node(name));
    let _resumer = last.as_ref().and_then(|_| resume_if_killed(pids));
    let mut announcements = Vec::new();
    for name in &az {
        let pid = directory.must_run(name)?;
        announcements.push(halt_end::announce(&data_dir, name, last.as_ref().map(|it| it.time)));
        signal(name, pid, Signal::STOP)?;
        wait_until(&format!("node {name} to pause"), || may_be_stopped(pid)).await?;
        let until = match &last {
            Some(last) => format!("for {:?}", last.time),
            None => format!("until `tristream fault resume --az {name}`"),
        };
        let number = pid.as_raw_nonzero();
        Done::new(name, format!("{name}: paused (process {number}), {until}"), "paused")
            .print(json)
            .or_else(unread)?;
    }
    let is_on = || az.iter().any(|name| directory.node(name).is_some_and(may_be_stopped));
    if let Some(last) = last
        && last.end(is_on).await
    {
        for done in resume(&directory, &az).await? {
            done.print(json)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A process that resumes these if this one dies without dropping it.
fn resume_if_killed(pids: impl Iterator<Item = Pid>) -> Option<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", r#"read -r _; kill -CONT "$@""#, "sh"]);
    command.args(pids.map(|pid| pid.as_raw_nonzero().to_string()));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    command.process_group(0).kill_on_drop(true).spawn().ok()
}

pub(super) async fn resume(directory: &UpDirectory, names: &[String]) -> anyhow::Result<Vec<Done>> {
    directory.check(names)?;
    let mut done = Vec::new();
    for name in names {
        signal(name, directory.must_run(name)?, Signal::CONT)?;
        done.push(Done::new(name, format!("{name}: resumed"), "resumed"));
    }
    Ok(done)
}

pub(super) async fn kill(nodes: Nodes, json: bool) -> anyhow::Result<ExitCode> {
    let Nodes { az, last, data_dir } = nodes;
    let directory = UpDirectory::open(&data_dir)?;
    directory.check(&az)?;
    let last = last.map(Last::begin).transpose()?;

    let mut announcements = Vec::new();
    for name in &az {
        let pid = directory.must_run(name)?;
        announcements.push(halt_end::announce(&data_dir, name, last.as_ref().map(|it| it.time)));
        signal(name, pid, Signal::KILL)?;
        wait_until(&format!("node {name} to exit"), || is_gone(pid)).await?;

        let back = match &last {
            Some(last) => format!("it will be restarted in {:?}", last.time),
            None => {
                format!(
                    "restart it with {} or {}",
                    heal_command(&data_dir),
                    directory.start_command(name)
                )
            }
        };
        let number = pid.as_raw_nonzero();
        Done::new(name, format!("{name}: killed (process {number}); {back}"), "killed")
            .print(json)
            .or_else(unread)?;
    }

    let is_on = || !directory.is_stopped() && az.iter().any(|name| directory.node(name).is_none());
    if let Some(last) = last
        && last.end(is_on).await
    {
        for done in heal(&directory, &az).await? {
            done.print(json)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A fault must end also when nobody reads about it any more: the reader may be the node that it
/// has killed.
pub(super) fn unread(error: std::io::Error) -> std::io::Result<()> {
    if error.kind() == std::io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) }
}

/// How long a fault lasts that this command itself ends.
struct Last {
    time: Duration,
    signals: StopSignals,
}

impl Last {
    /// To be called before the fault begins, so that no signal leaves it behind.
    fn begin(millis: u64) -> anyhow::Result<Last> {
        Ok(Last { time: Duration::from_millis(millis), signals: StopSignals::listen()? })
    }

    /// Waits for this time or a signal. The caller then ends the fault, unless this returns
    /// `false`: something else has ended it, and a later fault of the same node is not this
    /// command's to end.
    async fn end(mut self, is_on: impl Fn() -> bool) -> bool {
        let over = async {
            while is_on() {
                sleep(CHECK_PAUSE).await;
            }
        };
        tokio::select! {
            () = over => return false,
            () = sleep(self.time) => {}
            () = self.signals.next() => screen::say("tristream: interrupted: ending the fault now"),
        }
        true
    }
}

/// Resumes paused nodes and has `tristream up` start dead ones, the named ones or all. Does nothing
/// if no process of the cluster runs.
pub(super) async fn heal(directory: &UpDirectory, names: &[String]) -> anyhow::Result<Vec<Done>> {
    if directory.is_stopped() {
        // The cluster of this directory was stopped, so the faults to heal are those of another
        // one.
        return Ok(Vec::new());
    }
    directory.check(names)?;
    let is_all = names.is_empty();
    let names = if is_all { &directory.names } else { names };
    let mut done = Vec::new();
    for name in names {
        match directory.node(name) {
            Some(pid) if may_be_stopped(pid) => {
                signal(name, pid, Signal::CONT)?;
                done.push(Done::new(name, format!("{name}: resumed"), "resumed"));
            }
            Some(_) => {}
            None if is_all && directory.is_removed(name) => {}
            None => done.push(revive(directory, name).await?),
        }
    }
    Ok(done)
}

pub(super) async fn revive(directory: &UpDirectory, name: &str) -> anyhow::Result<Done> {
    own_halt::release(&directory.dir.join(name))?;
    let start_command = directory.start_command(name);
    let Some(up) = directory.up() else {
        bail!(
            "node {name} is down, and no `tristream up` is running to restart it: start it with \
             {start_command}"
        );
    };

    let was_removed = directory.is_removed(name);
    // Without this file, `up` starts every dead node.
    let request = directory.dir.join(format!("{name}.revive"));
    let _ = File::create(&request);
    kill_process(up, Signal::USR1).context("cannot signal `tristream up`")?;

    // `up` passes over a node whose end it has not seen yet, so it is reminded, ever more seldom.
    let remind = async {
        for seconds in [2, 4, 8, 16] {
            sleep(Duration::from_secs(seconds)).await;
            let _ = directory.up().map(|up| kill_process(up, Signal::USR1));
        }
        std::future::pending().await
    };

    let what = format!("node {name} to restart");
    // A node that was removed while it was down learns that only now, and exits.
    let is_settled =
        || directory.node(name).is_some() || !was_removed && directory.is_removed(name);
    let back = tokio::select! {
        back = wait_until(&what, is_settled) => back,
        never = remind => never,
    };
    let _ = std::fs::remove_file(request);
    back.with_context(|| format!("`tristream up` did not start it; try {start_command}"))?;

    Ok(if !was_removed && directory.is_removed(name) {
        Done::new(name, format!("{name}: not restarted, because it was removed"), "removed")
    } else {
        Done::new(name, format!("{name}: restarted"), "revived")
    })
}

pub(super) async fn wait_until(what: &str, is_so: impl Fn() -> bool) -> anyhow::Result<()> {
    let until = Instant::now() + CHANGE_MAX;
    while !is_so() {
        if Instant::now() > until {
            bail!("waited {} s for {what}", CHANGE_MAX.as_secs());
        }
        sleep(CHECK_PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_folder_of_nothing_is_said_to_be_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = UpDirectory::open(dir.path()).err().expect("empty").to_string();
        assert!(text.contains("--data-dir"), "{text}");
        let name = dir.path().join("az-b");
        std::fs::create_dir_all(&name).expect("made");
        std::fs::write(name.join("node.toml"), "").expect("written");
        let directory = UpDirectory::open(dir.path()).expect("a cluster");
        let text = directory.check(&["az-x".to_owned()]).expect_err("strange").to_string();
        assert!(text.contains("az-b"), "{text}");
        let text = directory.must_run("az-b").expect_err("dead").to_string();
        assert!(text.contains("tristream node --config"), "{text}");
        std::fs::write(name.join(pid_file::NAME), std::process::id().to_string()).expect("written");
        assert!(directory.must_run("az-b").is_err(), "alive, and no node");
        assert!(heal(&directory, &[]).await.expect("an ended cluster").is_empty());
        let text = revive(&directory, "az-b").await.err().expect("no up").to_string();
        assert!(text.contains("no `tristream up`"), "{text}");
    }

    #[test]
    fn a_removed_node_is_told_from_a_killed_one() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["az-a-2", "az-b"] {
            std::fs::create_dir(dir.path().join(name)).expect("made");
            std::fs::write(dir.path().join(name).join("node.toml"), "").expect("written");
        }
        let directory = UpDirectory::open(dir.path()).expect("a cluster");
        assert!(!directory.is_removed("az-b"));

        record_removed(dir.path(), &["az-b".to_owned()]);
        assert!(directory.is_removed("az-b"));
        assert!(!directory.is_removed("az-a-2"));
    }
}
