//! Removes closed shards from the shard map once all their records have expired: a replica has
//! trimmed them, and the seal is older than the retention (by the nodes' running time, not by a
//! wall clock).
//!
//! Each node then sees that the shard's group belongs to no stream, and destroys its replica.
//! The records of open shards expire in `crate::retention`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use tristream_proto::domain::{Shard, ShardId};
use tristream_router::Reads;
use tristream_state::metadata::{self, Command, Outcome, View};

use super::work_queue::is_served;

/// Time between two checks; also the pause after a failure.
const TICK: Duration = Duration::from_secs(1);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Checks the closed shards until the node stops.
pub(super) async fn run(metadata: &metadata::Handle, reads: &Reads, day: Option<Duration>) {
    let mut failures: u32 = 0;
    loop {
        let failure = remove_expired(metadata, reads, day).await;
        if let Some(error) = failure {
            failures = failures.saturating_add(1);
            if failures.is_power_of_two() {
                tracing::info!(failures, error, "cannot expire shards; retrying");
            }
        } else {
            failures = 0;
        }

        sleep(TICK).await;
    }
}

/// Checks all closed shards once. Returns why the last failed command failed, if any did.
async fn remove_expired(
    metadata: &metadata::Handle,
    reads: &Reads,
    day: Option<Duration>,
) -> Option<String> {
    let view = metadata.view();
    let day = view.day_or(day);

    let mut summaries = BTreeMap::new();
    for stream in view.streams.values().filter(|stream| is_served(stream)) {
        let closed: Vec<&Shard> =
            stream.map.shards().iter().filter(|shard| !shard.is_open()).collect();
        summaries.append(&mut reads.summaries(&closed, Some(stream.kept(day))).await);
    }

    // A shard stays in the map if none of its replicas has reported whether its records have
    // expired.
    let is_over =
        |shard: &Shard, _| summaries.get(&shard.group).is_some_and(|summary| summary.0.is_expired);

    let mut failure = None;
    for command in due(&view, day, is_over) {
        match metadata.propose(&command, PROPOSE_DEADLINE).await {
            Ok((_, Outcome::Done)) => tracing::info!(?command, "closed shards expired"),
            Ok((_, outcome)) => failure = Some(format!("{outcome:?}")),
            Err(error) => failure = Some(error.to_string()),
        }
    }
    failure
}

/// Returns one command for each stream that has shards to remove. `day` overrides the length of a
/// day of retention. `is_over` tells whether all records of a shard are trimmed, and it has been
/// closed for the given time.
pub(super) fn due(
    view: &View,
    day: Option<Duration>,
    is_over: impl Fn(&Shard, Duration) -> bool,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for stream in view.streams.values().filter(|stream| is_served(stream)) {
        let kept = stream.kept(day);
        let is_expired = |shard: &&Shard| shard.closed_second.is_some() && is_over(shard, kept);

        // A shard is removed only with or after its parents: a reader at the end of a parent must
        // find its children in the map.
        let mut shards: Vec<ShardId> = vec![];
        for shard in stream.map.shards().iter().filter(is_expired) {
            let stays =
                |parent: &ShardId| stream.map.get(*parent).is_some() && !shards.contains(parent);
            if !shard.parents.iter().any(stays) {
                shards.push(shard.id);
            }
        }

        if !shards.is_empty() {
            let name = stream.name.clone();
            commands.push(Command::ExpireShards { name, incarnation: stream.incarnation, shards });
        }
    }
    commands
}
