//! A `tristream up` on free loopback ports, in a directory that is removed with it.

use std::fs::{self, DirBuilder, File};
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, anyhow};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tristream_cli::{own_binary, screen};
use tristream_client::domain::Durability;

const LOG: &str = "up.log";

pub(super) struct Temporary {
    up: Child,
    dir: Directory,
    pub(super) peers: Vec<String>,
}

struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            screen::say(format!("cannot remove {}: {error}", self.0.display()));
        }
    }
}

impl Temporary {
    pub(super) fn start(parent: &Path, level: Durability, delay_ms: u64) -> anyhow::Result<Self> {
        let dir = parent.join(format!("tristream-durability-{:08x}", rand::random::<u32>()));
        let created = DirBuilder::new().mode(0o700).create(&dir);
        created.with_context(|| format!("cannot create {} (see --dir)", dir.display()))?;
        let dir = Directory(dir);
        let port = free_ports()?;
        let peer = port + 3;
        let tls = port + 6;
        let log = File::create(dir.0.join(LOG))?;
        let flags = format!(
            "up --enable-faults --no-worker --durability {level} --zone-delay-ms {delay_ms} \
             --port {port} --peer-port {peer} --tls-port {tls} --endpoint-port 0 --data-dir data"
        );
        // The variables of the user's own cluster, such as its archive, must not apply.
        let variables = std::env::vars_os()
            .filter(|(name, _)| !name.to_string_lossy().starts_with("TRISTREAM"));
        let up = Command::new(own_binary::path()?)
            .args(flags.split(' '))
            .current_dir(&dir.0)
            .env_clear()
            .envs(variables)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .context("cannot run `tristream up`")?;
        Ok(Temporary { up, dir, peers: (peer..tls).map(|it| format!("127.0.0.1:{it}")).collect() })
    }

    /// Returns only if the cluster ends by itself.
    pub(super) async fn failure(&mut self) -> anyhow::Error {
        let _ = self.up.wait().await;
        let log = fs::read_to_string(self.dir.0.join(LOG)).unwrap_or_default();
        anyhow!("the temporary cluster has stopped:\n{}", log.trim_end())
    }

    pub(super) async fn stop(mut self) {
        // An error means that it has already ended.
        if let Some(pid) = self.up.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = self.up.wait().await;
    }
}

/// The first of nine free ports, below those that Linux gives to outgoing connections.
fn free_ports() -> anyhow::Result<u16> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut drawn = (0..100).map(|_| 10_000 + rand::random::<u16>() % 10_000);
    drawn.find(|first| (*first..first + 9).all(is_free)).context("no ports are free on 127.0.0.1")
}
