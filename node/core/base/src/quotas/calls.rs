//! How often an operation may be called.
//!
//! Invariant: at most `KEYS_MAX` budgets are kept, whatever callers name. Must not know what an
//! operation does.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Figures;
use super::budget::Budget;

/// How many budgets are kept. Those of which nothing is owed go first.
const KEYS_MAX: usize = 1 << 14;

/// For whom the calls of an operation are counted, within an account and region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Per {
    /// For all its callers together.
    Account,
    /// For each stream.
    Stream,
    /// For each shard.
    Shard,
    /// For each registered consumer and shard.
    Consumer,
}

/// AWS's limits: the operation, its calls per second, and for whom they are counted.
const RATES: [(&str, u64, Per); 27] = [
    ("AddTagsToStream", 5, Per::Account),
    ("CreateChannel", 5, Per::Account),
    ("CreateStream", 5, Per::Account),
    ("DeleteChannel", 5, Per::Account),
    ("DeleteStream", 5, Per::Account),
    ("DeregisterStreamConsumer", 5, Per::Stream),
    ("DescribeAccountSettings", 5, Per::Account),
    ("DescribeChannel", 5, Per::Account),
    ("DescribeLimits", 1, Per::Account),
    ("DescribeStream", 10, Per::Account),
    ("DescribeStreamConsumer", 20, Per::Stream),
    ("DescribeStreamSummary", 20, Per::Account),
    ("GetShardIterator", 5, Per::Shard),
    ("ListChannels", 5, Per::Account),
    ("ListShards", 1_000, Per::Stream),
    ("ListStreamConsumers", 5, Per::Stream),
    ("ListStreams", 5, Per::Account),
    ("ListTagsForStream", 5, Per::Account),
    ("MergeShards", 5, Per::Account),
    ("RegisterStreamConsumer", 5, Per::Account),
    ("RemoveTagsFromStream", 5, Per::Account),
    ("SplitShard", 5, Per::Account),
    ("SubscribeToShard", 1, Per::Consumer),
    ("UpdateAccountSettings", 5, Per::Account),
    ("UpdateChannel", 5, Per::Account),
    ("UpdateShardCount", 10, Per::Account),
    ("UpdateStreamWarmThroughput", 5, Per::Account),
];

/// Whether AWS limits the calls of this operation.
pub(super) fn is_limited(operation: &str) -> bool {
    RATES.iter().any(|(name, ..)| *name == operation)
}

/// Counts calls.
#[derive(Debug, Default)]
pub struct Calls {
    /// `None`: any number is fine.
    figures: Option<Figures>,
    budgets: Mutex<HashMap<u64, Budget>>,
}

impl Calls {
    /// Nothing was called yet.
    pub fn new(figures: Option<&Figures>) -> Calls {
        Calls { figures: figures.cloned(), budgets: Mutex::default() }
    }

    /// For whom the calls of this operation are counted; `None` if they are not.
    pub fn counts(&self, operation: &str) -> Option<Per> {
        self.figures.as_ref()?;
        RATES.iter().find(|(name, ..)| *name == operation).map(|(.., per)| *per)
    }

    /// Counts a call, unless there were too many. `of` names for whom it counts.
    pub fn admit(&self, operation: &str, of: &impl Hash, now: Instant) -> bool {
        let Some(figures) = &self.figures else { return true };
        let Some((_, aws, _)) = RATES.iter().find(|(name, ..)| *name == operation) else {
            return true;
        };
        let per_second = figures.calls_per_second.get(operation).copied().unwrap_or(*aws);
        let mut hasher = DefaultHasher::new();
        (operation, of).hash(&mut hasher);
        let mut budgets = self.budgets.lock();
        if budgets.len() >= KEYS_MAX {
            budgets.retain(|_, budget| !budget.is_full(now));
        }
        if budgets.len() >= KEYS_MAX {
            budgets.clear();
        }
        let budget =
            budgets.entry(hasher.finish()).or_insert_with(|| Budget::full(per_second, now));
        let is_open = budget.is_open(now);
        if is_open {
            budget.take(1, now);
        }
        is_open
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn admitted(calls: &Calls, operation: &str, of: &str, now: Instant) -> usize {
        (0..2_000).filter(|_| calls.admit(operation, &of, now)).count()
    }

    #[test]
    fn each_operation_has_its_rate_for_each_whom_it_counts_for() {
        let now = Instant::now();
        let calls = Calls::new(Some(&Figures::default()));
        assert_eq!(admitted(&calls, "ListStreams", "a", now), 5);
        assert_eq!(admitted(&calls, "ListStreams", "b", now), 5);
        assert_eq!(admitted(&calls, "ListShards", "a", now), 1_000);
        assert_eq!(admitted(&calls, "PutRecord", "a", now), 2_000);
        assert_eq!(admitted(&calls, "ListStreams", "a", now + Duration::from_millis(400)), 2);
    }

    #[test]
    fn a_file_sets_other_rates_and_without_figures_there_are_none() {
        let now = Instant::now();
        let figures: Figures =
            toml::from_str("calls_per_second.ListStreams = 50").expect("figures");
        let calls = Calls::new(Some(&figures));
        assert_eq!(admitted(&calls, "ListStreams", "a", now), 50);
        assert_eq!(admitted(&calls, "DescribeLimits", "a", now), 1);
        let calls = Calls::new(None);
        assert_eq!(admitted(&calls, "ListStreams", "a", now), 2_000);
    }

    #[test]
    fn names_that_callers_make_up_take_no_more_than_their_place() {
        let now = Instant::now();
        let calls = Calls::new(Some(&Figures::default()));
        for made_up in 0..3 * KEYS_MAX {
            calls.admit("ListShards", &made_up, now);
        }
        assert!(calls.budgets.lock().len() <= KEYS_MAX);
    }
}
