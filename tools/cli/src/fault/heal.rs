//! `tristream fault heal`: ends the faults of the nodes, and brings back the nodes that are halted.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::ExitCode;

use tokio::time::{Instant, sleep};

use super::admin::Admin;
use super::process::{self, CHECK_PAUSE, UpDirectory};
use super::remote::{self, RESTART_MAX};
use super::transport::{self, Unhealed};
use crate::endpoints::Endpoints;
use crate::screen;

/// Heals the named nodes, or all.
pub(super) async fn run(
    endpoints: &Endpoints,
    token: Option<String>,
    names: &[String],
    data_dir: &Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let directory = UpDirectory::open(data_dir).ok();
    let directory =
        if UpDirectory::is_meant(data_dir, &endpoints.endpoints) { directory } else { None };
    let endpoints = match &directory {
        Some(directory) if !directory.is_stopped() => endpoints.within_up(data_dir),
        _ => endpoints.clone(),
    };
    let admin = Admin::new(&endpoints, token);
    let mut healer = Healer { admin, directory, json, has_healed: false, has_failed: false };

    let closed = healer.attempt(names).await?;
    for node in healer.outwait(closed).await? {
        healer.report_failure(&node);
    }

    if healer.has_failed {
        return Ok(ExitCode::FAILURE);
    }
    if !healer.has_healed && !json {
        screen::line("no fault was active")?;
    }
    Ok(ExitCode::SUCCESS)
}

struct Healer<'a> {
    admin: Admin<'a>,
    /// The directory of `tristream up`, if that runs the cluster on this machine.
    directory: Option<UpDirectory>,
    json: bool,
    has_healed: bool,
    has_failed: bool,
}

impl Healer<'_> {
    /// Heals the named nodes or all, and prints the results. Returns those whose port is closed.
    async fn attempt(&mut self, names: &[String]) -> anyhow::Result<Vec<Unhealed>> {
        // The processes come first, because a halted node does not answer.
        let mut done = match &self.directory {
            Some(directory) => process::heal(directory, names).await?,
            None => Box::pin(remote::end_halts(&self.admin, names, None)).await?,
        };
        let (healed, unhealed) = transport::heal(&self.admin, names).await?;
        done.extend(healed);

        self.has_healed |= !done.is_empty();
        done.iter().try_for_each(|done| done.print(self.json))?;

        let (closed, failed): (Vec<_>, Vec<_>) = unhealed.into_iter().partition(is_closed);
        failed.iter().for_each(|node| self.report_failure(node));
        Ok(closed)
    }

    /// Tries these nodes again for the time of a restart, and returns those that stay closed.
    ///
    /// A node that a fault is stopping has closed its ports, but still completes its calls. It can
    /// be healed only once it is down. The other nodes are left alone, because they may have new
    /// faults by then.
    async fn outwait(&mut self, closed: Vec<Unhealed>) -> anyhow::Result<Vec<Unhealed>> {
        let (mut awaited, foreign): (Vec<_>, Vec<_>) =
            closed.into_iter().partition(|node| self.can_restart(&node.name));
        for node in &awaited {
            screen::say(format!("waiting: {} does not respond, and may be stopping", node.name));
        }

        let until = Instant::now() + RESTART_MAX;
        while !awaited.is_empty() && Instant::now() < until {
            sleep(CHECK_PAUSE).await;
            let names = Vec::from_iter(awaited.iter().map(|node| node.name.clone()));
            awaited = self.attempt(&names).await?;
        }

        Ok(foreign.into_iter().chain(awaited).collect())
    }

    /// `tristream up` restarts only its own nodes.
    fn can_restart(&self, name: &str) -> bool {
        self.directory.as_ref().is_none_or(|directory| directory.check(&[name.to_owned()]).is_ok())
    }

    fn report_failure(&mut self, node: &Unhealed) {
        self.has_failed = true;
        screen::say(format!("tristream: {:#}", node.error));
    }
}

/// Whether the node's port is closed. That of a paused or unreachable node is silent instead.
fn is_closed(node: &Unhealed) -> bool {
    let kind = node.error.root_cause().downcast_ref().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset))
}
