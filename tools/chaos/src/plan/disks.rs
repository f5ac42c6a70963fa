//! Whether the nodes' disks can hold the records of a run. Pure.

use std::time::Duration;

use anyhow::bail;
use tristream_client::wire::{ClusterStatusResponse as Status, NodeStatus};
use tristream_faults::script::Load;

use crate::plan::shape::Shape;

/// Records stay on a node for this much longer than they must.
const LINGERING: Duration = Duration::from_secs(120);

/// The node whose disk has the least room for each record of the stream.
struct Tightest<'a> {
    node: &'a str,
    free_bytes: u64,
    /// How many bytes the stream may have before that disk is full.
    stream_bytes: u64,
}

/// Fails if `rate` records per second for this long would fill a disk.
pub(crate) fn check(
    status: &Status,
    shape: Shape,
    rate: u64,
    length: Duration,
) -> anyhow::Result<()> {
    let Some(Tightest { node, free_bytes, stream_bytes }) = tightest(&status.nodes) else {
        return Ok(());
    };

    let archived_after = status.archive.as_ref().map(|archive| archive.local_seconds);
    let kept = status.retention_override_seconds.into_iter().chain(archived_after).min();
    let time =
        kept.map_or(length, |kept| length.min(Duration::from_secs(kept).saturating_add(LINGERING)));

    let fitting = stream_bytes / shape.stored_bytes(time);
    if rate <= fitting {
        return Ok(());
    }

    let advice = if fitting >= shape.rate_min() {
        format!("A rate of up to {fitting} fits: pass that as --rate, or shorten the run")
    } else if fitting >= *Load::RATES.start() {
        format!("A rate of up to {fitting} fits, with a smaller --batch; or shorten the run")
    } else {
        "Not even the lowest rate fits: lower --bytes, or shorten the run".to_owned()
    };
    bail!(
        "the disk of {node} has room for {} MB, which {rate} records of {} bytes per second would \
         fill before the run ends. {advice}",
        free_bytes / 1_000_000,
        shape.bytes
    )
}

fn tightest(nodes: &[NodeStatus]) -> Option<Tightest<'_>> {
    // The nodes of a zone divide one copy of the stream among themselves.
    let share = |node: &NodeStatus| {
        1.0 / nodes.iter().filter(|other| other.alive && other.az == node.az).count().max(1) as f64
    };
    let disks = nodes.iter().filter_map(|node| {
        let storage = node.storage?;
        let free_bytes = storage.free_bytes.saturating_sub(storage.reserve_bytes);
        let copies: f64 = nodes.iter().filter(|it| may_share_disk(node, it)).map(share).sum();
        let stream_bytes = (free_bytes as f64 / copies) as u64;
        Some(Tightest { node: node.name(), free_bytes, stream_bytes })
    });
    disks.min_by_key(|disk| disk.stream_bytes)
}

/// Nodes cannot name their disks, but those on one machine report the same size and nearly the same
/// free space. Equal disks that are equally full are taken for one, which errs on the safe side.
fn may_share_disk(one: &NodeStatus, other: &NodeStatus) -> bool {
    let (Some(one), Some(other)) = (one.storage, other.storage) else { return false };
    let is_as_free = one.free_bytes.abs_diff(other.free_bytes) <= one.total_bytes / 1_000;
    one.total_bytes == other.total_bytes && is_as_free
}

#[cfg(test)]
mod tests {
    use tristream_client::wire::StorageStatus;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// Three zones, each with 72 GB beyond its reserve, on disks of these sizes.
    fn status(total_gb: [u64; 3]) -> Status {
        let node = |(az, total): (&str, u64)| NodeStatus {
            az: az.to_owned(),
            name: az.to_owned(),
            alive: true,
            storage: Some(StorageStatus {
                free_bytes: 73_000_000_000,
                total_bytes: total * 1_000_000_000,
                reserve_bytes: 1_000_000_000,
                low: false,
            }),
            ..NodeStatus::default()
        };
        Status {
            nodes: ["a", "b", "c"].into_iter().zip(total_gb).map(node).collect(),
            ..Status::default()
        }
    }

    /// The rate that the refusal names is accepted, and the next one is not.
    fn assert_fits(status: &Status, most: u64) {
        let shape = Shape::usual(false);
        check(status, shape, most, HOUR).unwrap();
        let refusal = check(status, shape, most + 1, HOUR).unwrap_err().to_string();
        assert!(refusal.contains(&format!("up to {most} fits")), "{refusal}");
    }

    #[test]
    fn nodes_on_one_disk_fill_it_three_times_as_fast() {
        assert_fits(&status([100, 200, 300]), 100_000);
        assert_fits(&status([100; 3]), 33_333);
    }

    #[test]
    fn no_rate_is_advised_that_the_run_would_refuse() {
        let refusal = |bytes, batch| {
            let shape = Shape { bytes, batch, ..Shape::usual(false) };
            check(&status([100; 3]), shape, 4_000, HOUR).unwrap_err().to_string()
        };
        assert!(refusal(1_000_000, 1).contains("Not even the lowest rate fits"));
        assert!(refusal(4_950, 500).contains("up to 1000 fits, with a smaller --batch"));
    }

    #[test]
    fn records_that_expire_make_room() {
        let status = Status { retention_override_seconds: Some(240), ..status([100, 200, 300]) };
        assert_fits(&status, 1_000_000);
    }
}
