//! EnableEnhancedMonitoring: tells more metrics of each shard (docs/operating/monitoring.md).

use std::collections::BTreeSet;

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, monitoring};

/// Tells more metrics of each shard.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    monitoring::run(api, input, |enable| Change::ShardMetrics { enable, disable: BTreeSet::new() })
        .await
}
