//! DecreaseStreamRetentionPeriod: records that are older than the new period expire soon.

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, retention};

/// Keeps records for less long.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    retention::run(api, input, |hours| Change::DecreaseRetention { hours }).await
}
