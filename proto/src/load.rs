//! What the load of a shard means: how many shards it needs, and where a split would divide it.
//!
//! Pure. Autoscaling decides by these rules, and the status pages report hot keys by the same ones.

mod median;

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::domain::HashKey;
use crate::domain::limits::{SHARD_BYTES_PER_SECOND, SHARD_RECORDS_PER_SECOND};
use crate::wire;
use median::{Median, median, most_frequent};

/// A shard that needs more than this many shards is overloaded.
pub const SPLIT_ABOVE: f64 = 1.0;
/// The capacity that a stream gets, as a multiple of its peak.
const HEADROOM: f64 = 2.0;
/// A split that leaves a need below this on either side is not worthwhile.
const PART_MIN: f64 = 0.25;
/// A sample of this many keys is always good enough: the standard error of its median is 2 % in
/// rank.
const SAMPLE_GOOD: usize = 512;
/// A shard that receives few, large records is split by a sample of this many keys, ...
const SAMPLE_MIN: usize = 16;
/// ... once it has been observed for this long.
const SMALL_SAMPLE_AFTER: Duration = Duration::from_secs(10);

/// The hash key that has most of the load of an overloaded shard.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct HotKey {
    /// The key.
    #[serde(rename = "hash_key")]
    pub key: HashKey,
    /// Its share of the shard's load, from 0 to 1.
    pub share: f64,
}

/// Where to split an overloaded shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cut {
    /// Nowhere: the shard is not overloaded, or the sample is too small to tell.
    None,
    /// At this key.
    At(HashKey),
    /// Nowhere: no split leaves enough load on both sides, so this key has more than half of it.
    HotKey(HotKey),
}

/// The number of shards that these peak rates per second need.
pub fn need(bytes: u64, records: u64) -> f64 {
    let by_bytes = bytes as f64 / SHARD_BYTES_PER_SECOND as f64;
    HEADROOM * by_bytes.max(records as f64 / SHARD_RECORDS_PER_SECOND as f64)
}

/// Where to split a shard with this `need`. `sampled` is sorted, and was collected during
/// `observed`.
pub fn cut(need: f64, sampled: &[HashKey], observed: Duration) -> Cut {
    if need <= SPLIT_ABOVE || !is_representative(sampled, observed) {
        return Cut::None;
    }
    match median(sampled) {
        Some(Median { at, smaller }) if smaller * need >= PART_MIN => Cut::At(at),
        _ => {
            let (key, share) = most_frequent(sampled);
            Cut::HotKey(HotKey { key, share })
        }
    }
}

/// The key that divides a sorted sample into halves; `None` if the sample is too small or has only
/// one distinct key.
pub fn median_key(sampled: &[HashKey], observed: Duration) -> Option<HashKey> {
    let median = median(sampled)?;
    if is_representative(sampled, observed) { Some(median.at) } else { None }
}

/// The key that overloads a shard, if no split can help.
pub fn hot_key(load: &wire::ShardLoad) -> Option<HotKey> {
    let observed = Duration::from_millis(load.observed_ms);
    match cut(need(load.peak_bytes, load.peak_records), &sampled_keys(load), observed) {
        Cut::HotKey(hot) => Some(hot),
        Cut::None | Cut::At(_) => None,
    }
}

/// The sampled hash keys of a message, sorted. Malformed keys are omitted.
pub fn sampled_keys(load: &wire::ShardLoad) -> Vec<HashKey> {
    let key = |bytes: &Bytes| <[u8; 16]>::try_from(&bytes[..]).ok().map(u128::from_be_bytes);
    let mut keys: Vec<_> = load.sampled_hash_keys.iter().filter_map(key).map(HashKey).collect();
    keys.sort_unstable();
    keys
}

fn is_representative(sampled: &[HashKey], observed: Duration) -> bool {
    sampled.len() >= if observed < SMALL_SAMPLE_AFTER { SAMPLE_GOOD } else { SAMPLE_MIN }
}
