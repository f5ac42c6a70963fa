//! Decides which earlier backups stay in a directory, so that a deleted stream can be restored.
//!
//! Pure. Invariant: the last complete backup that has a stream stays for 24 hours from the run that
//! first lacks it. Must not know files.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::Timestamp;

use super::manifest::{Manifest, ShardLog};

const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// An earlier backup that has streams which were deleted after it. A part of the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) run: u64,
    pub(super) begun: Timestamp,
    /// The first run after this time removes it.
    pub(super) until: Timestamp,
    pub(super) streams: Vec<String>,
}

/// The earlier backups that stay beside `new`, which follows the complete backup `last`.
pub(super) fn after(last: Option<&Manifest>, new: &Manifest) -> Vec<Kept> {
    let Some(last) = last else { return Vec::new() };
    let mut kept = last.kept.clone();
    // A partial backup replaces nothing.
    if new.is_partial() {
        return kept;
    }
    kept.retain(|earlier| new.begun <= earlier.until);

    let streams = deleted_streams(last, new);
    if !streams.is_empty() {
        let until = new.begun.after(KEPT_FOR);
        kept.push(Kept { run: last.run, begun: last.begun, until, streams });
    }
    kept
}

/// The streams of `last` of which `new` has no shard. One that was created again has other groups.
fn deleted_streams(last: &Manifest, new: &Manifest) -> Vec<String> {
    let mut all = BTreeSet::new();
    let mut surviving = BTreeSet::new();
    for (group, log) in last.shards.iter().filter(|(_, log)| !log.is_gone) {
        all.insert(stream_of(log));
        if new.shards.get(group).is_some_and(|now| !now.is_gone) {
            surviving.insert(stream_of(log));
        }
    }
    all.difference(&surviving).map(|name| (*name).to_owned()).collect()
}

fn stream_of(log: &ShardLog) -> &str {
    log.name.rsplit_once('/').map_or(&log.name, |(stream, _)| stream)
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::GroupId;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The run at this hour, which finds these groups of streams.
    fn run(last: Option<&Manifest>, hour: u64, shards: &[(u64, &str)]) -> Manifest {
        let shard = |(group, stream): &(u64, &str)| {
            let name = format!("{stream}/shardId-000000000000");
            (GroupId(*group), ShardLog { name, ..ShardLog::default() })
        };
        let new = Manifest {
            run: last.map_or(1, |last| last.run + 1),
            begun: Timestamp(hour * HOUR_MS),
            shards: shards.iter().map(shard).collect(),
            ..Manifest::default()
        };
        Manifest { kept: after(last, &new), ..new }
    }

    fn kept(manifest: &Manifest) -> Vec<(u64, String)> {
        manifest.kept.iter().map(|it| (it.run, it.streams.join(" "))).collect()
    }

    #[test]
    fn the_last_backup_of_a_stream_stays_for_a_day_after_its_deletion_is_noticed() {
        let first = run(None, 0, &[(1, "a"), (2, "1/r/b"), (3, "c"), (4, "c")]);
        // One stream is deleted, one is created again, and one loses an expired shard.
        let second = run(Some(&first), 100, &[(5, "1/r/b"), (4, "c")]);
        assert_eq!(kept(&second), [(1, "1/r/b a".to_owned())]);

        let third = run(Some(&second), 124, &[(5, "1/r/b")]);
        assert_eq!(kept(&third), [(1, "1/r/b a".to_owned()), (2, "c".to_owned())]);
        assert_eq!(kept(&run(Some(&third), 125, &[(5, "1/r/b")])), [(2, "c".to_owned())]);
    }
}
