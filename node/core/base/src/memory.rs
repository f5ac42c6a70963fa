//! The memory budgets of a node, which follow from one limit.
//!
//! Invariant: together they are at most 9/16 of the limit, which leaves the rest to the log, the
//! shards, the archive and the allocator (docs/reference/limits.md, "Memory"). Must not know who
//! uses a budget.

mod backlog_turns;
pub mod cgroup;
mod outlet;
mod responses;

use tristream_proto::domain::limits::HTTP_BODIES_BYTES_MAX;

pub use backlog_turns::Turn;
pub use outlet::Outlet;
pub use responses::{Responses, Share};

/// The least limit that leaves room for the largest request and the largest page of records.
pub const LIMIT_BYTES_MIN: u64 = 384 << 20;
const RESPONSES_BYTES_MAX: usize = 512 << 20;
/// The rows of four million single puts.
const DEDUPE_BYTES_MAX: usize = 256 << 20;

/// The budgets. Clones share `responses`.
#[derive(Clone, Debug)]
pub struct Budgets {
    /// For the bodies of HTTP requests, and as much again for the puts that wait at all shards.
    pub requests_bytes: usize,
    /// For the deduplication windows of all shards.
    pub dedupe_bytes: usize,
    /// For responses and the reads that fill them.
    pub responses: Responses,
}

impl Budgets {
    /// The budgets of a node that may use `limit_bytes`, or any amount.
    pub fn within(limit_bytes: Option<u64>) -> Budgets {
        let limit = limit_bytes.unwrap_or(u64::MAX).max(LIMIT_BYTES_MIN);
        let part = |divisor: u64, max: usize| (limit / divisor).min(max as u64) as usize;
        Budgets {
            requests_bytes: part(8, HTTP_BODIES_BYTES_MAX),
            dedupe_bytes: part(16, DEDUPE_BYTES_MAX),
            responses: Responses::new(part(4, RESPONSES_BYTES_MAX)),
        }
    }
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets::within(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_grow_with_the_limit_up_to_their_maxima() {
        let mib = |limit| {
            let Budgets { requests_bytes, dedupe_bytes, responses } = Budgets::within(limit);
            [requests_bytes, dedupe_bytes, responses.budget_bytes()].map(|bytes| bytes >> 20)
        };
        assert_eq!(mib(Some(1)), [48, 24, 96]);
        assert_eq!(mib(Some(1 << 30)), [128, 64, 256]);
        assert_eq!(mib(Some(64 << 30)), [512, 256, 512]);
        assert_eq!(mib(None), [512, 256, 512]);
    }
}
