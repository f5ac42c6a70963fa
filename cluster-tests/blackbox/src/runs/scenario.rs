//! Runs the phases of `tristream chaos` around faults that need the lab's own processes, such as
//! another binary.
//!
//! Owns the cluster and the history. A scenario (`calm`, `soak`, `kill_all`) adds its clients,
//! faults and bounds. Invariant: from the first fault on, an error is noted and the run still goes
//! on to the last reading. Must not know which faults come.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
pub use tristream_chaos::Promise;
use tristream_chaos::load::phases;
use tristream_checker::history::{Shared, with};
use tristream_checker::promises;

use crate::clients::Kind;
use crate::clients::generations::Live;
use crate::clients::producers::{Pace, Producers};
use crate::clients::{generations, sdk};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, ZONES};
use crate::runs::subscribers::Subscribers;

/// For each step of the cluster's recovery.
const CALM_LIMIT: Duration = Duration::from_secs(60);

/// The stream, and who writes to it.
#[derive(Clone, Debug)]
pub struct Load {
    /// The stream's name.
    pub stream: &'static str,
    /// Its shards at the beginning.
    pub shards: usize,
    /// How many producers write.
    pub producers: usize,
    /// The clients of the even and of the odd ones.
    pub clients: [Kind; 2],
    /// How fast they write.
    pub pace: Pace,
    /// Of what they write.
    pub seed: u64,
}

/// A cluster under load.
pub struct Run {
    /// The processes.
    pub cluster: Cluster,
    /// host:port of each node's Kinesis port, in the order of [`ZONES`].
    pub addresses: Vec<String>,
    /// The stream's name.
    pub stream: &'static str,
    /// What clients saw.
    pub history: Shared,
    /// The producers.
    pub producers: Producers,
    /// Consumers that get every record pushed, if the scenario has some.
    pub subscribers: Option<Subscribers>,
    /// How many records they got, and how often a subscription was begun again.
    pub pushed: (usize, usize),
    live: Live,
    /// What has failed since the first fault.
    failures: Vec<String>,
}

impl Run {
    /// Creates the stream and starts the clients. An error means that nothing could be tried.
    pub async fn start(cluster: Cluster, load: &Load) -> anyhow::Result<Run> {
        let started = start(&cluster, load).await.context("before any fault");
        let (history, producers, live) = started.with_context(|| cluster.last_words())?;
        Ok(Run {
            addresses: cluster.addresses(),
            cluster,
            stream: load.stream,
            history,
            producers,
            failures: Vec::new(),
            subscribers: None,
            pushed: (0, 0),
            live,
        })
    }

    /// Runs `faults` to their end, waits until the cluster has recovered, stops the clients, reads
    /// everything back from each node and stops the cluster. Gives what `faults` gave, unless they
    /// failed.
    pub async fn finish<T>(
        &mut self,
        progress: &dyn Fn(&str),
        faults: impl AsyncFnOnce(&mut Run) -> anyhow::Result<T>,
    ) -> Option<T> {
        let ended = faults(self).await;
        let ended = self.note(ended);
        progress("the faults are over: now it must heal");
        let ready = try_join_all(ZONES.map(|zone| self.cluster.wait_ready(zone))).await.map(drop);
        let (recovered, stopped) = phases::calm(ready, &mut self.producers, &mut self.live).await;
        let led = self.wait_led().await;
        progress("reading everything back from each node");
        let readers = ZONES.into_iter().zip(self.addresses.iter().map(Into::into));
        let read = Box::pin(phases::read_back(readers, self.stream, &self.history)).await;
        for outcome in [recovered.context("in the calm"), led, read].into_iter().chain(stopped) {
            self.note(outcome);
        }
        if let Some(subscribers) = self.subscribers.take() {
            let finished = subscribers.finish(&self.history).await;
            self.pushed = self.note(finished).unwrap_or_default();
        }
        let stopped = self.cluster.stop().await;
        self.note(stopped);
        ended
    }

    /// What the promises say of the history.
    pub fn promises(&self) -> Vec<Promise> {
        with(&self.history, |history| {
            promises::judge(history).into_iter().map(Into::into).collect()
        })
    }

    /// Fails with all that went wrong besides the promises, for a scenario whose report has no
    /// place for it.
    pub fn demand_recovery(&self) -> anyhow::Result<()> {
        let wrong = &self.failures;
        ensure!(wrong.is_empty(), "{}\n{}", wrong.join("\n"), self.cluster.last_words());
        Ok(())
    }

    fn note<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.failures.push(brief(&error))).ok()
    }

    /// Waits until each node says that the stream is active, and knows a leader of every shard.
    async fn wait_led(&self) -> anyhow::Result<()> {
        for address in &self.addresses {
            let client = sdk::client(address, 3);
            admin::wait(&format!("{} to be ACTIVE", self.stream), CALM_LIMIT, async || {
                Ok(sdk::open_shards(&client, self.stream).await?.map(|_| ()))
            })
            .await?;
            let shards = generations::shards(&client, self.stream).await?.len();
            admin::wait_all_led(address, self.stream, shards, CALM_LIMIT).await?;
        }
        Ok(())
    }
}

async fn start(cluster: &Cluster, load: &Load) -> anyhow::Result<(Shared, Producers, Live)> {
    let addresses = cluster.addresses();
    let stream = load.stream;
    let shards = i32::try_from(load.shards)?;
    sdk::create_stream(&sdk::client(&addresses[0], 3), stream, shards).await?;
    admin::wait_all_led(&addresses[0], stream, load.shards, CALM_LIMIT).await?;
    let mut clients = Vec::new();
    for number in 0..load.producers {
        let kind = load.clients[number % 2];
        let client = kind.start(cluster, number).await?;
        clients.push((format!("{}{number}", kind.prefix()), client));
    }
    let history = Shared::default();
    let mut producers = Producers::start(clients, stream, load.seed, load.pace, &history);
    let live = Live::start(&addresses, stream, &history).await?;
    phases::warm_up(&mut producers).await?;
    Ok((history, producers, live))
}

/// An error in one line: the logs that some errors carry stand elsewhere.
fn brief(error: &anyhow::Error) -> String {
    let causes = error.chain().map(ToString::to_string);
    let short: Vec<String> = causes.filter(|words| !words.contains('\n')).collect();
    if short.is_empty() {
        return error.to_string().lines().next().unwrap_or_default().to_owned();
    }
    short.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_told_without_the_logs_that_they_carry() {
        let error = anyhow::anyhow!("waited 60 s").context("--- up.err\nmany\nlines");
        assert_eq!(brief(&error.context("kill -9 az-b")), "kill -9 az-b: waited 60 s");
        assert_eq!(brief(&anyhow::anyhow!("one\ntwo")), "one");
    }
}
