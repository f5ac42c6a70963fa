//! `tristream fault heal`: ends the faults of the nodes, and brings back the nodes that are halted.

use std::path::Path;
use std::process::ExitCode;

use tokio::time::{Instant, sleep};

use super::Done;
use super::admin::{Admin, NoResponse};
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
    let mut healer = Healer { admin, directory, names, done: Vec::new() };

    let unhealed = healer.heal_all().await?;
    if healer.done.is_empty() && unhealed.is_empty() && !json {
        screen::line("no fault was active")?;
    }
    for done in &healer.done {
        done.print(json)?;
    }
    for node in &unhealed {
        screen::say(format!("tristream: {:#}", node.error));
    }
    Ok(if unhealed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

struct Healer<'a> {
    admin: Admin<'a>,
    /// The directory of `tristream up`, if that runs the cluster on this machine.
    directory: Option<UpDirectory>,
    /// The nodes that the user has named. Empty for all.
    names: &'a [String],
    /// What was healed so far.
    done: Vec<Done>,
}

impl Healer<'_> {
    /// Heals the nodes, and returns those that it could not heal.
    ///
    /// A node that a fault is stopping has closed its ports, but still completes its calls. It can
    /// be healed only once it is down, so a silent node gets the time of a restart.
    async fn heal_all(&mut self) -> anyhow::Result<Vec<Unhealed>> {
        let until = Instant::now() + RESTART_MAX;
        let (mut silent, mut refusing) = self.attempt(self.names).await?;
        for node in &silent {
            screen::say(format!("waiting: {} does not respond, and may be stopping", node.name));
        }

        while !silent.is_empty() && Instant::now() < until {
            sleep(CHECK_PAUSE).await;
            let names = Vec::from_iter(silent.iter().map(|node| node.name.clone()));
            let (still_silent, now_refusing) = self.attempt(&names).await?;
            silent = still_silent;
            refusing.extend(now_refusing);
        }

        Ok(refusing.into_iter().chain(silent).collect())
    }

    /// Heals the processes first, because a halted node does not answer, and then the faults of the
    /// `asked` nodes. Returns the nodes that were silent, and those that refused.
    async fn attempt(
        &mut self,
        asked: &[String],
    ) -> anyhow::Result<(Vec<Unhealed>, Vec<Unhealed>)> {
        let resumed = match &self.directory {
            Some(directory) => process::heal(directory, self.names).await?,
            None => Box::pin(remote::end_halts(&self.admin, asked, None)).await?,
        };
        self.done.extend(resumed);

        let (healed, unhealed) = transport::heal(&self.admin, asked).await?;
        self.done.extend(healed);

        Ok(unhealed.into_iter().partition(|node| node.error.is::<NoResponse>()))
    }
}
