//! Reads records from this node's replica of a shard, or from another one.
//!
//! | file | job |
//! |---|---|
//! | `records.rs` | pages and seeks; a read begins here |
//! | `barrier.rs` | the confirmation of the tip by a quorum |
//! | `remote_reads.rs` | reads through another node |
//! | `bad_disk.rs` | reads while the disk of this node fails or hangs |
//! | `page_limit.rs` | the size of forwarded pages |
//! | `quota.rs` | the read quota and the read metrics of a shard |
//! | `feed.rs` | records that are pushed to subscribers |
//! | `subscription_leases.rs` | one subscription per consumer and shard |
//! | `inspection.rs` | summaries and samples, without a barrier |

mod bad_disk;
pub(super) mod barrier;
pub(super) mod feed;
pub(super) mod inspection;
pub(super) mod page_limit;
mod quota;
pub(super) mod records;
pub(super) mod remote_reads;
pub(super) mod subscription_leases;

use tristream_state::shard::Page;

/// The result of a read from this node's replica.
pub(crate) enum Local {
    /// A page, and whether it may be stale.
    Page(Page, bool),
    /// The page would end early, because this replica lacks entries that a quorum has confirmed.
    Behind,
}
