//! Five seconds of one node, and the sum of such samples over the nodes.
//!
//! Pure. Invariant: percentiles come from the acks of all nodes together, never from their
//! percentiles. Fields of a sample are only added: nodes of other programs read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tristream_base::faults::Halt;
use tristream_base::metrics::Totals;
use tristream_proto::domain::GroupId;
use tristream_proto::domain::limits::{SHARD_BYTES_PER_SECOND, SHARD_RECORDS_PER_SECOND};

/// Time between two samples. All nodes take them at its multiples.
pub(super) const STEP_MS: u64 = 5_000;

/// What the leaders on one node did.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Sample {
    /// Its end.
    pub(super) time: u64,
    /// Records, bytes and throttled puts, each per second.
    pub(super) records: f32,
    pub(super) bytes: f32,
    pub(super) throttled: f32,
    /// Steps of time, and how many acks took that long.
    pub(super) acks: Vec<(u8, u32)>,
    /// Groups that the node began to lead in another one's place, and as their preferred leader.
    pub(super) elected: u32,
    pub(super) returned: u32,
    /// The busiest shards, with their `Load::percent`.
    pub(super) busy: Vec<(GroupId, u16)>,
    /// The faults on this node, in words.
    pub(super) faults: Vec<String>,
    /// The zones that do not answer it.
    pub(super) absent: Vec<usize>,
    /// Those of them that are known to be paused or dead, by name.
    pub(super) halts: BTreeMap<String, Halt>,
}

/// What comes into a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Load {
    /// Records stored per second.
    pub(super) records: f32,
    /// Of what a shard bears in AWS, by records or by bytes. Above 100 if its quota refused some.
    pub(super) percent: u16,
}

impl Load {
    pub(super) fn of(records: f32, bytes: f32, has_refused: bool) -> Load {
        let share =
            (records / SHARD_RECORDS_PER_SECOND as f32).max(bytes / SHARD_BYTES_PER_SECOND as f32);
        let percent = (100.0 * share).round() as u16;
        Load { records, percent: if has_refused { percent.max(101) } else { percent } }
    }
}

/// What the cluster did.
#[derive(Debug, Default, Serialize)]
pub(super) struct Point {
    pub(super) time: u64,
    pub(super) records: f32,
    bytes: f32,
    throttled: f32,
    p50_ms: Option<f32>,
    p99_ms: Option<f32>,
    elected: u32,
    returned: u32,
    busy: BTreeMap<GroupId, u16>,
    faults: Vec<String>,
    /// Zones that answered no other.
    silent: Vec<usize>,
    halts: BTreeMap<String, Halt>,
    /// Zones that may have acked puts which are not counted here.
    missing: Vec<usize>,
}

impl Point {
    pub(super) fn of(time: u64, samples: &[Option<&Sample>]) -> Point {
        let mut point = Point { time, ..Point::default() };
        let mut acks = BTreeMap::new();
        for sample in samples.iter().flatten() {
            point.records += sample.records;
            point.bytes += sample.bytes;
            point.throttled += sample.throttled;
            point.elected += sample.elected;
            point.returned += sample.returned;
            point.faults.extend(sample.faults.iter().cloned());
            point.halts.extend(sample.halts.clone());
            for &(step, count) in &sample.acks {
                *acks.entry(step).or_default() += u64::from(count);
            }
            for &(group, percent) in &sample.busy {
                let sum = point.busy.entry(group).or_default();
                *sum = sum.saturating_add(percent);
            }
        }
        for zone in 0..samples.len() {
            let others =
                (0..samples.len()).filter(|other| *other != zone).filter_map(|it| samples[it]);
            if others.map(|other| other.absent.contains(&zone)).min() == Some(true) {
                point.silent.push(zone);
            } else if samples[zone].is_none() {
                point.missing.push(zone);
            }
        }
        Point { p50_ms: percentile(&acks, 50), p99_ms: percentile(&acks, 99), ..point }
    }
}

fn percentile(acks: &BTreeMap<u8, u64>, percent: u64) -> Option<f32> {
    let rank = (acks.values().sum::<u64>() * percent).div_ceil(100);
    let mut seen = 0;
    let (step, _) = acks.iter().find(|(_, count)| {
        seen += **count;
        seen >= rank
    })?;
    Some(Totals::step_ms(*step) as f32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_all_acks_together() {
        let quick = Sample { records: 98.0, acks: vec![(40, 98)], ..Sample::default() };
        let slow = Sample { records: 2.0, acks: vec![(60, 2)], ..Sample::default() };
        let point = Point::of(0, &[Some(&quick), Some(&slow), None]);
        assert_eq!((point.records, point.p50_ms, point.p99_ms), (100.0, Some(1.024), Some(32.768)));
        assert_eq!(point.missing, [2]);
        assert_eq!(Point::of(0, &[None; 3]).p99_ms, None);
    }

    #[test]
    fn the_zone_that_is_cut_off_is_the_silent_one() {
        let misses = |absent: &[usize]| Sample { absent: absent.to_vec(), ..Sample::default() };
        let inside = misses(&[1]);
        let outside = misses(&[0, 2]);
        assert_eq!(Point::of(0, &[Some(&inside), Some(&outside), Some(&inside)]).silent, [1]);
        assert_eq!(Point::of(0, &[None, Some(&outside), None]).silent, [0, 2]);
    }

    #[test]
    fn a_shard_is_loaded_by_records_or_bytes_or_its_quota() {
        assert_eq!(Load::of(500.0, 1.0, false).percent, 50);
        assert_eq!(Load::of(2.0, 2_097_152.0, false).percent, 200);
        assert_eq!(Load::of(10.0, 10.0, true).percent, 101);
    }
}
