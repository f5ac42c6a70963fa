//! DecreaseStreamRetentionPeriod: records that are older than the new period expire soon.

use super::{Api, Error, Members, Reply, retention};

/// Keeps records for less long.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let change = retention::Request::take(api, input).await?;
    if change.hours > change.stream.retention_hours {
        return Err(change.refused("longer", "IncreaseRetentionPeriod"));
    }
    change.carry_out(api).await
}
