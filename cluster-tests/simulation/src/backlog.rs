//! The fault `backlog`: a node misses many records, and returns over narrow links.
//!
//! The records have their own stream, which nobody reads, so they add nothing to the history. Must
//! not know what is demanded of the node afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tristream_client::domain::{HashKey, PartitionKey, Record};

use super::board::{Board, Phase};
use super::clients::{create, native_client};
use super::cluster::{Cluster, Undo};
use super::fault::Fault;
use super::links::{ALL_LINKS, Limit};

const STREAM: &str = "backlog";
/// One record in each third of the hash keys reaches three shards, and so a leader in each zone.
const HASHES: [u128; 3] = [0, u128::MAX / 2, u128::MAX];
const RECORD_KBYTES: u64 = 250;
/// The node returns after this time even if the others could not take the records. The links then
/// keep their bandwidth.
const OUTAGE_MAX_MS: u64 = 8_000;
const PAUSE: Duration = Duration::from_millis(50);

/// Carries out `fault` if it is a backlog, until the node returns. `step` runs one tick.
pub(super) fn build(
    cluster: &mut Cluster,
    fault: &Fault,
    board: &Board,
    mut step: impl FnMut(&mut Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let Fault::Backlog { node, kbytes, kbits, lasts } = *fault else { return Ok(()) };
    cluster.mend();
    step(cluster)?;
    let is_down = cluster.process_crash(node, OUTAGE_MAX_MS);
    let end = cluster.now() + OUTAGE_MAX_MS;
    board.backlog_kbytes.store(kbytes, Relaxed);
    while board.backlog_kbytes.load(Relaxed) > 0 && cluster.now() < end {
        step(cluster)?;
    }
    let is_written = board.backlog_kbytes.swap(0, Relaxed) == 0;
    cluster.count("fault_backlog", (is_down && is_written).into());

    // A put that has found no majority is stored when the node returns. It is then no backlog but
    // new load, for which these links have no room.
    if is_written {
        cluster.limit_links(ALL_LINKS, Limit::Kbits(kbits), lasts);
    }

    cluster.after(0, Undo::Start(node));
    // The first tick starts the process, and in the second it runs.
    step(cluster)?;
    step(cluster)
}

/// Puts the records that [`build`] asks for.
pub(super) async fn producer(board: Arc<Board>) -> turmoil::Result {
    board.reached(Phase::Storm).await;
    let client = native_client()?;
    let stream = STREAM.parse()?;
    create(&stream, HASHES.len() as u32).await?;
    let key = PartitionKey::new("k").ok_or("not a key")?;
    let data = Bytes::from(vec![b'b'; RECORD_KBYTES as usize * 1_000]);
    let records = HASHES.map(|hash| Record {
        partition_key: key.clone(),
        explicit_hash_key: Some(HashKey(hash)),
        origin: None,
        data: data.clone(),
    });
    while board.phase() == Phase::Storm {
        if board.backlog_kbytes.load(Relaxed) > 0 {
            let outcomes = client.put_batch(&stream, records.to_vec()).await;
            let written = RECORD_KBYTES * outcomes.iter().flatten().count() as u64;
            let left = board.backlog_kbytes.load(Relaxed).saturating_sub(written);
            board.backlog_kbytes.store(left, Relaxed);
        }
        sleep(PAUSE).await;
    }
    Ok(())
}
