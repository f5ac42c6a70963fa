//! The commands `tristream worker` and `tristream consume`, which take batches from consumer groups
//! and act on them.
//!
//! A group stores the bounds of a batch before it hands the batch out, so a repeat has the same
//! records and the same id. Every name that a destination sees derives from those, by which the
//! destination recognizes a repeat.
//!
//! ```text
//!  supervisor  polls the nodes, and starts and stops jobs        consume  one mapping, from flags
//!  job         joins the group of a job, with its role           settings worker.toml
//!  runner      passes each batch to its work, and commits it     progress counts, errors and retries
//!  firehose    transforms, converts and delivers a batch         mapping  invokes a handler on a batch
//!  bucket      directories and S3                                function commands and Invoke URLs
//!  query       runs a jq query in a child process                doubt    whose fault a failure is
//! ```

mod bucket;
mod consume;
mod doubt;
mod firehose;
mod function;
mod job;
mod mapping;
mod progress;
mod query;
mod response;
mod runner;
mod settings;
mod supervisor;

use tristream_client::{Aggregate, Batch, UserRecord};

pub use consume::{Args as ConsumeArgs, run as consume};
pub use supervisor::{Args, run};

/// The user records of a batch, with the aggregates of the KPL unpacked, and the aggregates that
/// have keys of another shard. The KPL sends the records of those again.
fn unpack(batch: &Batch, checks_keys: bool) -> (Vec<UserRecord>, Vec<UserRecord>) {
    let mut records = Vec::with_capacity(batch.records.len());
    let mut strays = Vec::new();
    for record in &batch.records {
        match Aggregate::parse(record).ok().flatten() {
            Some(aggregate) if checks_keys && !aggregate.belongs_to(batch.range) => {
                strays.push(record.into())
            }
            Some(aggregate) => records.extend(aggregate.user_records()),
            None => records.push(record.into()),
        }
    }
    (records, strays)
}

fn stray() -> progress::Trouble {
    progress::Trouble::new(
        "KPL.WrongShard",
        "an aggregate is not unpacked, because it has keys of another shard",
    )
}

/// The first 128 bits of the SHA-256 of a text.
fn digest(text: &str) -> u128 {
    use sha2::Digest;
    sha2::Sha256::digest(text)[..16].iter().fold(0, |sum, byte| sum << 8 | u128::from(*byte))
}

/// Splits items into runs whose sizes add up to at most `size_max`. Only a run of one item may be
/// larger.
fn runs<T>(mut items: &[T], size_max: usize, size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut runs = Vec::new();
    while !items.is_empty() {
        let mut sum = 0;
        let fitting = items.iter().take_while(|item| {
            sum += size(item);
            sum <= size_max
        });
        let (run, rest) = items.split_at(fitting.count().max(1));
        runs.push(run);
        items = rest;
    }
    runs
}

/// The halves of `items`, in the order in which they are pushed onto a stack.
fn halves<T>(items: &[T]) -> [&[T]; 2] {
    let (first, second) = items.split_at(items.len() / 2);
    [second, first]
}

/// The configuration of property tests, which generate the same cases in every run.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    proptest::test_runner::Config { rng_seed, ..Default::default() }
}
