//! A `tristream up` on free loopback ports, in a directory that is removed with it.
//!
//! Invariant: its processes end with this one.

use std::fs::{self, DirBuilder, File};
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, anyhow};
use tokio::process::{Child, ChildStdin, Command};
use tristream_cli::{own_binary, screen};

use crate::guard;

const LOG: &str = "up.log";

pub(crate) struct Temporary {
    guard: Child,
    /// The guard kills the cluster when this is closed.
    orders: Option<ChildStdin>,
    dir: Directory,
    pub(crate) peers: Vec<String>,
    /// The address of the endpoint for all nodes.
    pub(crate) endpoint: String,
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
    /// It accepts faults, and has these further `flags`.
    pub(crate) fn start(parent: &Path, flags: &[String]) -> anyhow::Result<Temporary> {
        let dir = parent.join(format!("tristream-temporary-{:08x}", rand::random::<u32>()));
        let created = DirBuilder::new().mode(0o700).create(&dir);
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        let dir = Directory(dir);

        let port = free_ports()?;
        let peer = port + 3;
        let tls = port + 6;
        let endpoint = port + 9;
        let usual = format!(
            "up --enable-faults --no-worker --port {port} --peer-port {peer} --tls-port {tls} \
             --endpoint-port {endpoint} --data-dir data"
        );

        // The variables of the user's own cluster, such as its archive, must not apply.
        let variables = std::env::vars_os()
            .filter(|(name, _)| !name.to_string_lossy().starts_with("TRISTREAM"));
        let mut guard = Command::from(guard::command()?)
            .arg("--")
            .arg(own_binary::path()?)
            .args(usual.split(' '))
            .args(flags)
            .current_dir(&dir.0)
            .env_clear()
            .envs(variables)
            .stdout(Stdio::null())
            .stderr(File::create(dir.0.join(LOG))?)
            .spawn()
            .context("cannot run `tristream up`")?;

        let address = |port| format!("127.0.0.1:{port}");
        let orders = guard.stdin.take();
        let peers = (peer..tls).map(address).collect();
        Ok(Temporary { guard, orders, dir, peers, endpoint: address(endpoint) })
    }

    /// Returns only if the cluster ends by itself.
    pub(crate) async fn failure(&mut self) -> anyhow::Error {
        let _ = self.guard.wait().await;
        let log = fs::read_to_string(self.dir.0.join(LOG)).unwrap_or_default();
        anyhow!("the temporary cluster has stopped:\n{}", log.trim_end())
    }

    pub(crate) async fn stop(mut self) {
        self.orders = None;
        // An error means that it has already ended.
        let _ = self.guard.wait().await;
    }
}

/// The first of ten free ports, below those that Linux gives to outgoing connections.
fn free_ports() -> anyhow::Result<u16> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut drawn = (0..100).map(|_| 10_000 + rand::random::<u16>() % 10_000);
    drawn.find(|first| (*first..first + 10).all(is_free)).context("no ports are free on 127.0.0.1")
}
