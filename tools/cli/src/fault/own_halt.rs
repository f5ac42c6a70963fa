//! How the process of a node kills, pauses and wipes itself.
//!
//! Before it dies, it leaves a marker in its data directory. Its next process waits out the
//! marker's time before it opens any port. A paused process can do nothing, so a child pauses it,
//! and then resumes it, or deletes its data and kills it. Invariant: no halt outlasts ten minutes,
//! whatever the clock does.

use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use rustix::process::{Signal, getpid, getppid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;
use tristream_proto::processes::Halt;

use super::process::{CHECK_PAUSE, may_be_stopped, wait_until};
use super::wake::{self, Listener};
use crate::stop_signals::StopSignals;
use crate::{own_binary, screen, when};

const MARKER: &str = "fault.json";
const DOWN_MS_MAX: u64 = 600_000;
/// What a wipe deletes after the log. Other files may be the operator's, and the audit log must
/// outlast a fault. The identity goes last, so that what remains after a failure is never taken for
/// a new node.
const DATA_FILES: [&str; 4] = ["ages", "marks", "watermark", "identity.toml"];

/// The other zones were known to have the data when a wipe began, so a process that starts later
/// than this deletes nothing.
const WIPE_WITHIN_MS: u64 = 10_000;

static LIFE: LazyLock<Mutex<Life>> =
    LazyLock::new(|| Mutex::new(Life { lineage: rand::random(), halts: 0 }));

/// What a process passes on to the next one if a fault ends it, and only then.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Life {
    /// Random.
    pub lineage: u32,
    /// How many faults have ended or paused the processes of this lineage.
    pub halts: u64,
}

impl Life {
    /// That of this process.
    pub fn own() -> Life {
        *LIFE.lock()
    }

    /// Counts a fault that is about to halt this process.
    pub fn count_halt() {
        LIFE.lock().halts += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Marker {
    down_until_ms: u64,
    was_wiped: bool,
    /// When a wipe began that the next process must carry out.
    wipe_at_ms: Option<u64>,
    life: Option<Life>,
}

impl Marker {
    /// A damaged marker has expired.
    fn read(dir: &Path) -> Option<Marker> {
        Some(serde_json::from_slice(&fs::read(dir.join(MARKER)).ok()?).unwrap_or_default())
    }

    /// Does not sync, so that nodes which are to die together do.
    fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(MARKER);
        fs::write(&path, serde_json::to_vec(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Whether a fault has ended the node of this directory, which therefore expects a restart.
pub fn is_down(data_dir: &Path) -> bool {
    data_dir.join(MARKER).exists()
}

/// Ends the downtime of the node of this directory, if it has any.
pub fn release(data_dir: &Path) -> anyhow::Result<()> {
    let marker = Marker::read(data_dir).filter(|it| it.down_until_ms > 0);
    marker.map_or(Ok(()), |it| Marker { down_until_ms: 0, ..it }.write(data_dir))
}

/// The process of a node.
#[derive(Serialize, Deserialize)]
pub struct OwnProcess {
    pid: i32,
    dir: PathBuf,
    listener: Listener,
    #[serde(default = "Life::own")]
    life: Life,
}

impl OwnProcess {
    /// This process. `listen` is the address of its peer port, and `is_open` says that the cluster
    /// is not secured.
    pub fn new(name: &str, dir: &Path, listen: &str, token: Option<&str>, is_open: bool) -> Self {
        let name = name.to_owned();
        let address = listen.to_owned();
        let proof = token.map(wake::proof);
        let listener = Listener { name, address, proof, is_open };
        OwnProcess {
            pid: getpid().as_raw_nonzero().get(),
            dir: dir.to_owned(),
            listener,
            life: Life::own(),
        }
    }

    fn marker(&self, last: Duration, was_wiped: bool) -> Marker {
        let down_until_ms = when::now().0 + last.as_millis() as u64;
        Marker { down_until_ms, was_wiped, wipe_at_ms: None, life: Some(self.life) }
    }

    /// Waits until the node may start, and returns whether it was wiped. `None` after a signal, or
    /// if the directory was deleted meanwhile.
    pub async fn stay_down(&self, signals: &mut StopSignals) -> anyhow::Result<Option<bool>> {
        let Some(marker) = Marker::read(&self.dir) else { return Ok(Some(false)) };
        *LIFE.lock() = marker.life.unwrap_or(self.life);
        if marker.wipe_at_ms.is_some_and(|at| at.abs_diff(when::now().0) < WIPE_WITHIN_MS) {
            delete_data(&self.dir)?;
        }
        let left = marker.down_until_ms.saturating_sub(when::now().0).min(DOWN_MS_MAX);
        let left = Duration::from_millis(left);
        screen::say(format!("FAULT: this node stays down for {left:?}, or until it is healed"));
        let is_held = || Marker::read(&self.dir).is_some_and(|it| it.down_until_ms > 0);
        tokio::select! {
            () = self.listener.wait(Halt::Kill, left) => {}
            () = wait_while(is_held) => {}
            () = signals.next() => return release(&self.dir).map(|()| None),
        }
        remove(&self.dir.join(MARKER))?;
        Ok(self.dir.exists().then_some(marker.was_wiped))
    }

    /// Keeps the next process of this node down until `last` from now.
    pub fn mark_down(&self, last: Duration) -> anyhow::Result<()> {
        self.marker(last, false).write(&self.dir)
    }

    /// The same, and has that process delete the node's data first.
    pub fn mark_wiped(&self, last: Duration) -> anyhow::Result<()> {
        Marker { wipe_at_ms: Some(when::now().0), ..self.marker(last, true) }.write(&self.dir)
    }

    /// Kills this process. Returns only with an error.
    pub fn kill(&self, last: Duration) -> anyhow::Result<()> {
        self.mark_down(last)?;
        kill_process(getpid(), Signal::KILL)?;
        // Process 1 of a container ignores its own SIGKILL.
        std::process::exit(137)
    }

    /// Pauses this process, and returns afterwards.
    pub async fn pause(&self, last: Duration) -> anyhow::Result<()> {
        self.run_child(last, false).await
    }

    /// Deletes the node's data and kills this process. Returns only with an error.
    pub async fn wipe(&self, last: Duration) -> anyhow::Result<()> {
        self.run_child(last, true).await
    }

    async fn run_child(&self, last: Duration, wipes: bool) -> anyhow::Result<()> {
        let mut command = tokio::process::Command::new(own_binary::path()?);
        command.arg0(crate::NAME).args(["fault", "hold-parent"]).process_group(0);
        let mut child = command.stdin(Stdio::piped()).spawn().context("cannot start a process")?;
        let order = serde_json::to_vec(&(self, last, wipes))?;
        child.stdin.as_mut().context("the child has no input")?.write_all(&order).await?;
        let status = child.wait().await?;
        ensure!(status.success(), "the process that pauses this node ended with {status}");
        Ok(())
    }
}

/// The child's side of [`OwnProcess::run_child`].
pub(super) async fn hold_parent() -> anyhow::Result<ExitCode> {
    // Standard error is the node's. If this process waited for its reader, the node would stay
    // paused.
    crate::screen::log::start();
    let misused = "only a node runs this command: see `tristream fault pause`";
    let (node, last, wipes): (OwnProcess, Duration, bool) =
        serde_json::from_reader(io::stdin()).context(misused)?;

    // A process that has died is no longer the parent, so a reused ID is never signaled.
    let parent = || getppid().filter(|pid| pid.as_raw_nonzero().get() == node.pid);
    let is_paused = || parent().is_some_and(may_be_stopped);

    let mut signals = StopSignals::listen()?;
    kill_process(parent().context(misused)?, Signal::STOP)?;
    let mut end = Signal::CONT;

    let held = async {
        wait_until("the node to pause", || is_paused() || parent().is_none()).await?;
        if wipes && is_paused() {
            node.marker(last, true).write(&node.dir)?;
            end = Signal::KILL;
            // Threads finish the system calls that they have begun.
            sleep(CHECK_PAUSE).await;
            return delete_data(&node.dir);
        }

        tokio::select! {
            () = node.listener.wait(Halt::Pause, last) => {}
            () = wait_while(is_paused) => {}
            () = signals.next() => {}
        }
        Ok(())
    };

    let held = held.await;
    parent().map(|pid| kill_process(pid, end)).transpose()?;
    held.map(|()| ExitCode::SUCCESS)
}

async fn wait_while(holds: impl Fn() -> bool) {
    while holds() {
        sleep(CHECK_PAUSE).await;
    }
}

/// The log's directory stays, because it may be a mount point.
fn delete_data(dir: &Path) -> anyhow::Result<()> {
    let log: Vec<_> = fs::read_dir(dir.join("log"))?.collect::<io::Result<_>>()?;
    let log = log.iter().map(fs::DirEntry::path).filter(|path| !path.is_dir());
    log.chain(DATA_FILES.map(|name| dir.join(name))).try_for_each(|path| remove(&path))
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot delete {}", path.display())),
    }
}
