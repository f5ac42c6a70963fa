//! DisableEnhancedMonitoring: tells fewer metrics of each shard.

use std::collections::BTreeSet;

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, monitoring};

/// Tells fewer metrics of each shard.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    monitoring::run(api, input, |disable| Change::ShardMetrics { enable: BTreeSet::new(), disable })
        .await
}
