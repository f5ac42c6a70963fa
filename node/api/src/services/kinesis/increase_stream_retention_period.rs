//! IncreaseStreamRetentionPeriod: records that are there still stay for longer.

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, retention};

/// Keeps records for longer.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    retention::run(api, input, |hours| Change::IncreaseRetention { hours }).await
}
