//! Nodes that are added to a running cluster, as an operator adds them on other machines.
//!
//! Invariant: dropping an `Added` kills its process.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use tokio::process::Child;

use super::{Cluster, PROCESS_LIMIT, ZONES};
use crate::clusters::{admin, ports, secured};
use crate::command;

/// For all moves of a small cluster on a busy machine.
const MOVE_LIMIT: Duration = Duration::from_secs(240);

/// The process of an added node.
#[derive(Debug)]
pub struct Added {
    /// host:port of its Kinesis and admin port.
    pub kinesis: String,
    name: String,
    process: Child,
    log: PathBuf,
}

impl Cluster {
    /// Adds a node to each zone, and waits until all three hold shards and no move remains. `flags`
    /// are further arguments of `tristream node`.
    pub async fn grow(&self, flags: &[&str]) -> anyhow::Result<Vec<Added>> {
        let added = ZONES.into_iter().map(|zone| self.add(zone, flags));
        let added = added.collect::<anyhow::Result<Vec<_>>>()?;
        for node in &added {
            let holds_a_shard = async || {
                let view = secured::view(self, ZONES[0]).await?;
                let id = view.nodes.iter().find(|it| it.kinesis == node.kinesis).map(|it| it.id);
                let mut shards = view.groups.iter().filter(|group| group.stream.is_some());
                let holds = shards.any(|group| id.is_some_and(|id| group.members.contains(&id)));
                Ok((holds && admin::is_ready(&node.kinesis).await).then_some(()))
            };
            let what = format!("{} to be ready with a shard", node.name);
            admin::wait(&what, MOVE_LIMIT, holds_a_shard)
                .await
                .with_context(|| node.last_words())?;
        }
        command::stdout(&mut self.tristream("moves --wait"), MOVE_LIMIT).await?;
        Ok(added)
    }

    /// Removes an added node, and waits until its process has exited.
    pub async fn remove(&self, mut node: Added) -> anyhow::Result<()> {
        let mut remove = self.tristream(&format!("node remove {}", node.name));
        command::stdout(&mut remove, MOVE_LIMIT).await.with_context(|| node.last_words())?;
        let exit = tokio::time::timeout(PROCESS_LIMIT, node.process.wait()).await;
        exit.with_context(|| format!("{} runs on:\n{}", node.name, node.last_words()))??;
        Ok(())
    }

    fn add(&self, zone: &str, flags: &[&str]) -> anyhow::Result<Added> {
        let entry =
            |zone| anyhow::Ok(format!("{zone}={}/{}", self.peer(zone)?, self.kinesis(zone)?));
        let nodes = ZONES.into_iter().map(entry).collect::<anyhow::Result<Vec<_>>>()?.join(",");
        let name = format!("more-{zone}");
        let port = ports::free(2, None)?;
        let peer = format!("127.0.0.1:{port}");
        let kinesis = format!("127.0.0.1:{}", port + 1);
        let dir = self.directory.path().join(&name);
        let log = dir.with_extension("log");
        let mut node = self.tristream(&format!(
            "node --join --az {zone} --name {name} --advertise {peer}/{kinesis} --nodes {nodes}"
        ));
        node.args(flags).arg("--data-dir").arg(dir);
        if let Some(secrets) = secured::secrets_dir(self) {
            node.arg("--secret-file").arg(secrets.join("secret"));
        }
        node.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        Ok(Added { kinesis, name, process: node.kill_on_drop(true).spawn()?, log })
    }
}

impl Added {
    fn last_words(&self) -> String {
        command::tail(&fs::read_to_string(&self.log).unwrap_or_default(), 25)
    }
}
