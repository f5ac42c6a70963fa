//! Splits and merges leave no memory behind: after 96 of them the heap holds hardly more than
//! before.
//!
//! `tristream_interpose::heap` counts the bytes that all three nodes have allocated and not freed,
//! so the allocator's own reserves do not matter. The test starts itself again in a process of its
//! own, so that it counts no other test's memory.

#![allow(clippy::print_stdout)]

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};
use tristream_cluster_tests::runs::churn;
use tristream_interpose::heap::{self, Live};

#[global_allocator]
static HEAP: heap::Counting = heap::Counting;

/// Set in the process that runs this test alone.
const ALONE: &str = "TRISTREAM_TEST_ALONE";
const NODES: i64 = 3;
/// Cycles before the first measurement.
const WARM_UP: u32 = 2;
/// Cycles between the two measurements.
const CYCLES: u32 = 6;
const RESHARDS: i64 = CYCLES as i64 * churn::RESHARDS_PER_CYCLE as i64;
/// Live bytes that a reshard may leave on one node, for the metadata and the index of their log. A
/// leak of the sessions of closed groups leaves 29 KiB.
const BYTES_PER_RESHARD_MAX: i64 = 16 << 10;
/// Live allocations that a reshard may leave on one node: 4 to 7 are expected, and 30 with leaked
/// sessions.
const ALLOCATIONS_PER_RESHARD_MAX: i64 = 15;
/// Tasks that one node may have more than before: up to 14 are expected, since calls and
/// connections come and go, and 192, two for each reshard, with leaked sessions.
const TASKS_MORE_MAX: usize = 48;
/// How long the least is looked for.
const LOOK: Duration = Duration::from_secs(3);

/// Memory and tasks of all nodes.
#[derive(Clone, Copy, Debug)]
struct Held {
    live: Live,
    tasks: [usize; 3],
}

/// The least within [`LOOK`], so that work under way does not count.
async fn floor(cluster: &Cluster) -> Held {
    let until = Instant::now() + LOOK;
    let mut least = held(cluster);
    while Instant::now() < until {
        sleep(Duration::from_millis(20)).await;
        let now = held(cluster);
        least.live.bytes = least.live.bytes.min(now.live.bytes);
        least.live.allocations = least.live.allocations.min(now.live.allocations);
        least.tasks = [0, 1, 2].map(|seat| least.tasks[seat].min(now.tasks[seat]));
    }
    least
}

fn held(cluster: &Cluster) -> Held {
    Held { live: heap::live(), tasks: [0, 1, 2].map(|seat| cluster.tasks_alive(seat)) }
}

/// Describes a leak, if there is one.
fn leak(before: Held, after: Held) -> Option<String> {
    let per_reshard = |grown: i64| grown / RESHARDS / NODES;
    let bytes = per_reshard(after.live.bytes - before.live.bytes);
    let allocations = per_reshard(after.live.allocations - before.live.allocations);
    let more_tasks = (0..3).any(|seat| after.tasks[seat] > before.tasks[seat] + TASKS_MORE_MAX);
    let leaks =
        bytes > BYTES_PER_RESHARD_MAX || allocations > ALLOCATIONS_PER_RESHARD_MAX || more_tasks;
    let told = format!(
        "{bytes} bytes and {allocations} allocations for each reshard and node; {before:?} {after:?}"
    );
    println!("{told}");
    leaks.then_some(told)
}

#[test]
#[ignore = "slow: .ci/run processes"]
fn splits_and_merges_leave_no_memory_behind() -> anyhow::Result<()> {
    if std::env::var_os(ALONE).is_some() {
        return churn_and_measure();
    }
    let name = "reshard_churn::splits_and_merges_leave_no_memory_behind";
    let mut alone = Command::new(std::env::current_exe()?);
    let output = alone
        .args(["--include-ignored", "--exact", name, "--nocapture"])
        .env(ALONE, "1")
        .output()?;
    let told = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{told}");
    ensure!(output.status.success() && told.contains(" 1 passed"), "{}", output.status);
    Ok(())
}

#[tokio::main]
async fn churn_and_measure() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(Storage::Real, |config| {
        config.quotas = false.into();
        config.retention_override_seconds = Some(churn::RETENTION_SECONDS);
        // Recent payloads stay in memory up to here, and shall be no part of what grows.
        config.log.tail_bytes = 64 << 10;
    })
    .await?;
    let addresses: Vec<String> = (0..3).map(|seat| cluster.kinesis(seat).to_owned()).collect();
    churn::begin(&addresses[0]).await?;
    for _ in 0..WARM_UP {
        churn::cycle(&addresses[0]).await?;
    }
    churn::wait_expired(&addresses).await?;
    let before = floor(&cluster).await;
    let begun = Instant::now();
    for _ in 0..CYCLES {
        churn::cycle(&addresses[0]).await?;
    }
    println!("{RESHARDS} splits and merges in {} ms", begun.elapsed().as_millis());
    churn::wait_expired(&addresses).await?;
    let until = Instant::now() + PATIENCE;
    while let Some(leak) = leak(before, floor(&cluster).await) {
        ensure!(Instant::now() < until, "{leak}");
    }
    Ok(())
}
