//! Reads for those who look at a shard and do not consume it.
//!
//! Invariant: they ask no other node whether there is more, and count in no metric and no quota. Must not know what is
//! looked for.

use tristream_proto::domain::RecordPosition;

use super::Handle;
use crate::shard::reader::{self, Extent};
use crate::shard::{Page, ReadError};

impl Handle {
    /// Like [`Handle::read`], with the entry `last` as the tip at the latest.
    pub async fn peek(
        &self,
        from: RecordPosition,
        last: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        let page = |extent: Extent| async move {
            let extent = Extent { applied: extent.applied.min(Some(last)), ..extent };
            reader::page(&self.inner.group, &extent, from, count_max, bytes_max).await
        };
        self.within_horizon(page).await
    }

    /// The first entry that has not expired.
    pub fn kept_from(&self) -> u64 {
        self.extent().kept_from
    }
}
