//! IncreaseStreamRetentionPeriod: records that are there still stay for longer.

use super::{Api, Error, Members, Reply, retention};

/// Keeps records for longer.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let change = retention::Request::take(api, input).await?;
    if change.hours < change.stream.retention_hours {
        return Err(change.refused("shorter", "DecreaseRetentionPeriod"));
    }
    change.carry_out(api).await
}
