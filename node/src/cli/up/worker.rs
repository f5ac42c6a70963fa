//! The worker of `tristream up`: its directory, and its process, which is restarted whenever it
//! dies.
//!
//! Invariant: the worker stops when its standard input closes, so it does not outlive `up`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{sleep, timeout};
use tristream_cli::{durable, own_binary, screen, secrets};

use super::layout::Layout;
use crate::cli::security::UP_SECRETS;

/// The settings can hold passwords, and the log can quote records.
const PRIVATE: u32 = 0o600;
const RESTART_PAUSE: Duration = Duration::from_secs(2);
/// Longer than the worker waits for its batches.
const STOP_TIME: Duration = Duration::from_secs(5);
const SETTINGS: &str = "\
# What deliveries and mappings may name. The worker reads this file again when it changes.

# A bucket that is not listed is a directory below this one.
bucket_root = \"../buckets\"

# [functions.enrich]
# command = [\"python3\", \"-m\", \"awslambdaric\", \"app.handler\"]
# directory = \"/path/of/the/app\"
";

pub(super) struct Worker {
    dir: PathBuf,
    key_dir: PathBuf,
    peers: String,
    process: Option<(Child, Option<ChildStdin>)>,
}

impl Worker {
    /// Writes `worker.toml` if it is missing or empty. The worker reports a file that cannot be
    /// read.
    pub(super) fn prepare(layout: &Layout) -> anyhow::Result<Worker> {
        let dir = layout.dir.join("worker");
        let file = dir.join("worker.toml");
        if matches!(durable::read(&file), Ok(None)) {
            durable::create_dir_all(&dir, 0o777)
                .with_context(|| format!("cannot create {}", dir.display()))?;
            durable::write(&file, SETTINGS.as_bytes(), PRIVATE)?;
        }
        for file in [file, dir.join("worker.log")].iter().filter(|file| file.is_file()) {
            if let Err(error) = fs::set_permissions(file, Permissions::from_mode(PRIVATE)) {
                screen::say(format!("tristream: cannot make {} private: {error}", file.display()));
            }
        }
        let peers: Vec<_> = layout.places.iter().map(|place| place.peer.as_str()).collect();
        let key_dir = layout.dir.join(UP_SECRETS).join(secrets::WORKER);
        Ok(Worker { dir, key_dir, peers: peers.join(","), process: None })
    }

    /// Lets the worker finish its batches.
    pub(super) async fn stop(self) {
        if let Some((mut child, input)) = self.process {
            drop(input);
            let _ = timeout(STOP_TIME, child.wait()).await;
        }
        let _ = fs::remove_file(self.dir.join("worker.pid"));
    }

    async fn run(&mut self) -> std::io::Result<std::process::ExitStatus> {
        let log = File::options()
            .create(true)
            .append(true)
            .mode(PRIVATE)
            .open(self.dir.join("worker.log"))?;
        let mut child = Command::new(own_binary::path()?)
            .args(["worker", "--until-input-closes", "--endpoint", &self.peers, "--config"])
            .arg(self.dir.join("worker.toml"))
            .arg("--key-dir")
            .arg(&self.key_dir)
            .env("NO_COLOR", "1")
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        fs::write(self.dir.join("worker.pid"), format!("{}\n", child.id().unwrap_or_default()))?;
        // `wait` would close it.
        let input = child.stdin.take();
        self.process.insert((child, input)).0.wait().await
    }
}

/// Runs the worker, if there is one.
pub(super) async fn keep_running(worker: Option<&mut Worker>) -> ! {
    let Some(worker) = worker else { std::future::pending::<!>().await };
    let mut reported = String::new();
    loop {
        let ending = super::child::ending(worker.run().await);
        if std::mem::replace(&mut reported, ending) != reported {
            let log = worker.dir.join("worker.log");
            screen::say(format!(
                "tristream: the worker exited ({reported}); restarting it (see {})",
                log.display()
            ));
        }
        sleep(RESTART_PAUSE).await;
    }
}
