//! RemoveTagsFromStream: removes tags of a stream by their keys. Keys that it does not have make no
//! difference.

use std::collections::BTreeMap;

use tristream_state::metadata::{Change, StreamStatus};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, tags};

/// Removes tags from a stream.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let keys = tags::take_keys(&mut input)?;
    let mut checks = Checks::new();
    tags::check_keys(&mut checks, &keys);
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let stream = api.newest(&name).await?.stream;
    if stream.status == StreamStatus::Deleting {
        return Err(api.not_active(&name, stream.status));
    }
    let failed = format!("Failed to remove tags from stream {name} under account {}", api.account);
    let remove = keys.unwrap_or_default();
    tags::check_texts(remove.iter(), &failed)?;
    let remove = remove.into_iter().collect();
    let change = Change::Tags { consumer: None, set: BTreeMap::new(), remove };
    api.change_tags(&stream, change, &failed).await
}
