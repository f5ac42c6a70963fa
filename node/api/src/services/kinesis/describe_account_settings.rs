//! DescribeAccountSettings: whether the caller's account is committed to a minimum throughput.

use super::{Api, Error, Members, Reply, shapes};

/// Describes the settings of the account.
pub(super) async fn run(api: &Api, _: Members) -> Result<Reply, Error> {
    let fresh = api.streams.fresh_view().await;
    Ok(Reply::of_description(shapes::commitment(api, &fresh.view), !fresh.is_confirmed))
}
