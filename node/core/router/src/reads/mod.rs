//! Reads records from this node's replica of a shard, or from another one.
//!
//! | file | job |
//! |---|---|
//! | `records.rs` | pages and seeks; a read begins here |
//! | `remote_reads.rs` | reads through another node |
//! | `bad_disk.rs` | reads while the disk of this node fails or hangs |
//! | `page_limit.rs` | the size of forwarded pages |
//! | `quota.rs` | the read quota and the read metrics of a shard |
//! | `feed.rs` | records that are pushed to subscribers |
//! | `subscription_leases.rs` | one subscription per consumer and shard |
//! | `subscription_claim.rs` | a subscription's request to a leader |
//! | `peer_calls.rs` | the calls to other nodes |
//! | `inspection.rs` | summaries and samples, without a barrier |

mod bad_disk;
pub(super) mod feed;
pub(super) mod inspection;
mod page_limit;
mod peer_calls;
mod quota;
mod records;
pub(super) mod remote_reads;
pub(super) mod subscription_claim;
pub(super) mod subscription_leases;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tristream_base::opaque::Opaque;
use tristream_base::tasks::Tasks;
use tristream_log::Log;
use tristream_state::shard::Page;

use self::feed::Tips;
use self::page_limit::PageLimit;
use self::subscription_leases::Holds;
use crate::Router;

/// The reads of a node. Clones are handles.
#[derive(Clone)]
pub struct Reads {
    router: Router,
    inner: Arc<Opaque<Inner>>,
}

struct Inner {
    tips: Tips,
    /// The subscriptions to the shards that this node leads.
    holds: Holds,
    page_limit: PageLimit,
    /// Tells when the disk hangs.
    log: Log,
    /// Limits the number of concurrent reads.
    reads: Semaphore,
}

impl Reads {
    /// Reads that avoid the disk of `log` while it hangs. `tasks` runs the checks of feeds.
    pub fn new(router: Router, log: Log, tasks: &Tasks) -> Reads {
        let inner = Inner {
            tips: Tips::new(tasks.clone()),
            holds: Holds::default(),
            page_limit: PageLimit::default(),
            log,
            reads: Semaphore::new(records::READS_MAX),
        };
        Reads { router, inner: Arc::new(Opaque::new(inner)) }
    }
}

/// The result of a read from this node's replica.
pub(crate) enum Local {
    /// A page, and whether it may be stale.
    Page(Page, bool),
    /// The page would end early, because this replica lacks entries that a quorum has confirmed.
    Behind,
}
