//! The planted bug that drops a vote together with its log segment, shown on a log without a
//! cluster.
//!
//! No script and no random seed is known to find it in a cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tristream_base::disk::{Disk, SimulatedDisk};
use tristream_base::entropy::OsEntropy;
use tristream_base::metrics::Metrics;
use tristream_base::planted::{self, Plant};
use tristream_base::tasks::Tasks;
use tristream_client::domain::{GroupId, NodeId};
use tristream_log::{Config, Entry, EntryId, EntryKind, GroupLog, Log};

const DIR: &str = "/node/log";
const ENTRIES: u64 = 48;
const ENTRY_BYTES: usize = 64 << 10;

async fn open(disk: &SimulatedDisk, tasks: &Tasks) -> io::Result<Log> {
    let config = Config { segment_bytes: 1 << 20, ..Config::new(PathBuf::from(DIR)) };
    let disk = Arc::new(disk.clone());
    let metrics = Arc::new(Metrics::new());
    Log::open(config, disk, Arc::new(OsEntropy), tasks.clone(), metrics).await
}

/// The write is durable when this returns.
async fn append(group: &GroupLog, index: u64) -> io::Result<EntryId> {
    let id = EntryId { term: 1, node: NodeId(1), index };
    let payload = Bytes::from(vec![index as u8; ENTRY_BYTES]);
    let entry = Entry { id, kind: EntryKind::Command, stamp_ms: 0, payload };
    let (told, durable) = oneshot::channel();
    let flushed = Box::new(move |result| drop(told.send(result)));
    group.append(vec![entry], flushed).await?;
    durable.await.map_err(io::Error::other)??;
    Ok(id)
}

/// A node votes, fills segments with another group's entries, purges these and restarts. Gives the
/// vote that it then finds.
async fn vote_after_its_segment_went() -> io::Result<Option<Bytes>> {
    let disk = SimulatedDisk::new();
    let tasks = Tasks::new();
    let log = open(&disk, &tasks).await?;
    log.group(GroupId(1)).save_vote(Bytes::from_static(b"a vote")).await?;
    let other = log.group(GroupId(2));
    let mut last = EntryId::default();
    for index in 0..ENTRIES {
        last = append(&other, index).await?;
    }
    other.checkpoint(last, Bytes::from_static(b"state")).await?;
    other.purge(last).await?;
    let first = "0000000001.seg".to_owned();
    let patience = Duration::from_secs(60);
    let gone = async {
        while disk.list(Path::new(DIR))?.contains(&first) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok::<_, io::Error>(())
    };
    tokio::time::timeout(patience, gone).await.map_err(io::Error::other)??;
    log.close().await?;
    tasks.shutdown().await;
    let tasks = Tasks::new();
    let vote = open(&disk, &tasks).await?.group(GroupId(1)).state().vote;
    tasks.shutdown().await;
    Ok(vote)
}

#[tokio::test]
async fn newest_vote_lost_with_its_segment() {
    let vote = vote_after_its_segment_went().await.unwrap();
    assert_eq!(vote, Some(Bytes::from_static(b"a vote")));
    planted::switch_on(Some(Plant::VoteLostWithSegment));
    let lost = vote_after_its_segment_went().await.unwrap();
    assert!(planted::reached() > 0, "the test never reached the bug");
    planted::switch_on(None);
    assert_eq!(lost, None, "the bug lost no vote: who finds it?");
}
