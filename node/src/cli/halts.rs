//! Lets faults kill, stop, pause and wipe the process of `tristream node`.
//!
//! Supervisors delay restarts, Docker and Kubernetes for longer each time. So a node exits only
//! under `tristream up`, which restarts it at once, and otherwise replaces its own process.
//!
//! Invariant: no other code lends a node its process, so a program that embeds one is never halted.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tristream_base::faults::{Declined, Faults, Halted, Host};
use tristream_cli::own_halt::{self, Life, OwnProcess};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{FaultToken, Siblings, pid_file};
use tristream_faults::Kind;
use tristream_server::config::Config;
use tristream_server::node::Node;

use super::restart;

/// `EX_TEMPFAIL`, after which a supervisor restarts the process.
pub(super) const STOPPED: u8 = 75;

/// The flags.
#[derive(Debug, Default, clap::Args)]
pub(super) struct FaultFlags {
    /// File with the fault token, unless the settings have one. A node with faults enabled
    /// generates it if it is missing; nodes can share it.
    #[arg(long, env = "TRISTREAM_FAULT_TOKEN_FILE", value_name = "FILE")]
    fault_token_file: Option<PathBuf>,
}

#[derive(Clone)]
pub(super) struct Halts {
    config: Arc<Config>,
    stop: Arc<Notify>,
}

impl Halts {
    /// Completes the settings, and waits while a fault keeps this node down. `None` if the process
    /// must exit instead.
    pub(super) async fn begin(
        flags: &FaultFlags,
        config: &mut Config,
        signals: &mut StopSignals,
    ) -> anyhow::Result<Option<Halts>> {
        if let Some(file) = flags.fault_token_file.as_ref()
            && config.enable_faults
            && config.fault_token.is_none()
        {
            config.fault_token = Some(FaultToken::ensure(file)?);
        }
        let halts = Halts { config: Arc::new(config.clone()), stop: Arc::default() };
        if !config.enable_faults {
            own_halt::release(&config.data_dir)?;
        }
        let Some(was_wiped) = halts.process().stay_down(signals).await? else { return Ok(None) };
        config.join |= was_wiped;
        Ok(Some(halts))
    }

    /// Lends the process to the node's faults. Returns when one of them asks for a graceful stop.
    pub(super) fn lend(&self, node: &Node) -> impl Future<Output = ()> + use<'_> {
        node.faults().inspect(|faults| faults.lend_host(self.clone()));
        self.stop.notified()
    }

    /// If a fault has failed a sync of the node, keeps the node down until that fault ends, and
    /// returns true.
    pub(super) fn hold_after_failed_sync(&self, node: &Node) -> bool {
        let Some(last) = node.faults().and_then(Faults::downtime_after_failed_sync) else {
            return false;
        };
        Life::count_halt();
        self.process().mark_down(last).is_ok()
    }

    /// Ends the process after such a stop.
    pub(super) fn end_stopped(&self, signals: &mut StopSignals) -> ExitCode {
        if !self.is_under_up() && signals.next().now_or_never().is_none() {
            self.replace_process(restart::gracefully);
        }
        STOPPED.into()
    }

    fn is_under_up(&self) -> bool {
        let up = self.config.data_dir.parent().and_then(pid_file::up);
        up.is_some() && up == rustix::process::getppid()
    }

    /// Returns only if it has failed, so that the restart is left to a supervisor.
    fn replace_process(&self, restart: fn() -> anyhow::Error) {
        // The ID stays valid, and would say that the node is running.
        let _ = std::fs::remove_file(self.config.data_dir.join(pid_file::NAME));
        let error = restart();
        tracing::error!("{error}");
    }

    fn process(&self) -> OwnProcess {
        let Config { data_dir, peer_listen, fault_token, .. } = &*self.config;
        let listen = peer_listen.as_ref().unwrap_or(&self.config.own().peer);
        let is_open = !super::security::is_enforced(data_dir);
        OwnProcess::new(self.config.name(), data_dir, listen, fault_token.as_deref(), is_open)
    }
}

impl Host for Halts {
    fn check(&self, kind: Kind) -> Result<(), Declined> {
        if kind.destroys() && Siblings::of(&self.config.data_dir).is_some_and(|it| it.is_wiping()) {
            return Err(Declined::NotNow("another wipe is in progress".to_owned()));
        }
        Ok(())
    }

    fn halt(&self, kind: Kind, last: Duration) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            Life::count_halt();
            let process = self.process();
            let is_marked = || match kind {
                Kind::Kill | Kind::PowerLoss | Kind::TornWrite => process.mark_down(last).is_ok(),
                Kind::Wipe => process.mark_wiped(last).is_ok(),
                _ => false,
            };
            if !self.is_under_up() && is_marked() {
                self.replace_process(restart::at_once);
            }
            match kind {
                Kind::Kill => process.kill(last),
                // Its disk is off, so the node must end even if it cannot be kept down.
                Kind::PowerLoss | Kind::TornWrite => {
                    process.kill(last).or_else(|_| std::process::exit(137))
                }
                Kind::Pause => process.pause(last).await,
                Kind::Wipe => process.wipe(last).await,
                _ => {
                    process.mark_down(last)?;
                    self.stop.notify_one();
                    std::future::pending().await
                }
            }
        })
    }

    fn describe(&self) -> Value {
        json!(Life::own())
    }

    fn halted<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Option<Halted>> {
        Box::pin(tristream_cli::halt_of(peer, self.config.fault_token.as_deref()))
    }

    fn end_halt<'a>(&'a self, peer: &'a str, is_entitled: bool) -> BoxFuture<'a, bool> {
        let token = if is_entitled { self.config.fault_token.as_deref() } else { None };
        Box::pin(tristream_cli::end_halt(peer, token))
    }
}
