//! Builds NATS and its load generator from the Go module in `nats/`, and runs them on the loopback.
//!
//! Invariant: as in Tristream, a record is acknowledged once two of three servers have synced it to
//! disk.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::net::TcpStream;
use tokio::process::Command;

use super::{Figures, Load, go};
use crate::clusters::processes::PROCESS_LIMIT;
use crate::clusters::{admin, ports};
use crate::command;

#[derive(Default)]
pub(super) struct Nats {
    server: PathBuf,
    pub(super) generator: PathBuf,
    /// The output of `nats-server --version`.
    pub(super) version: String,
}

impl Nats {
    /// Builds the load generator, and the server unless one is given.
    pub(super) async fn install(server: Option<&Path>) -> anyhow::Result<Nats> {
        let built = build(server.is_none().then_some("github.com/nats-io/nats-server/v2")).await?;
        let server = server.map_or(built.join("nats-server"), Into::into);
        let version =
            command::stdout(Command::new(&server).arg("--version"), PROCESS_LIMIT).await?;
        Ok(Nats { server, generator: built.join("load"), version: version.trim().replace(':', "") })
    }

    /// Measures a load on three new servers.
    pub(super) async fn measure(&self, load: &Load, seconds: u32) -> anyhow::Result<Figures> {
        let dir = tempfile::tempdir()?;
        let first = ports::free(6, None)?;
        let address = |number: u16| format!("127.0.0.1:{}", first + number);
        let routes = [3, 4, 5].map(|number| format!("nats://{}", address(number)));
        let log_path = dir.path().join("log");
        let log = File::create(&log_path)?;

        let mut servers = Vec::new();
        for number in 0..3 {
            let config = serde_json::json!({
                "server_name": format!("server-{number}"),
                "listen": address(number),
                "jetstream": {"store_dir": dir.path().join(number.to_string()), "sync_interval": "always"},
                "cluster": {"name": "compare", "listen": address(3 + number), "routes": routes},
            });
            let path = dir.path().join(format!("{number}.conf"));
            std::fs::write(&path, format!("{config:#}"))?;
            let mut server = Command::new(&self.server);
            server.arg("--config").arg(path).stdout(log.try_clone()?).stderr(log.try_clone()?);
            servers.push(server.kill_on_drop(true).spawn()?);
        }

        let pids: Vec<_> =
            servers.iter().filter_map(|server| Some(server.id()?.to_string())).collect();
        let figures = async {
            let connect = async || Ok(Some(TcpStream::connect(address(0)).await?));
            admin::wait("NATS to listen", PROCESS_LIMIT, connect).await?;
            let mut generator = Command::new(&self.generator);
            generator.args(["--server", &address(0), "--pids", &pids.join(",")]);
            load.generate(&mut generator, seconds).await
        };
        let figures = figures.await.with_context(|| {
            command::tail(&std::fs::read_to_string(&log_path).unwrap_or_default(), 10)
        });

        for server in &mut servers {
            server.kill().await?;
        }
        figures
    }
}

/// Builds the load generator and another `package`, and returns their directory.
pub(super) async fn build(package: Option<&str>) -> anyhow::Result<PathBuf> {
    go::build("cluster-tests/blackbox/src/runs/compare/nats", package).await
}
