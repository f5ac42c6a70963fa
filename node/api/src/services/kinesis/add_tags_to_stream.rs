//! AddTagsToStream: adds tags to a stream, and replaces the values of those that it has.

use std::collections::BTreeSet;

use tristream_state::metadata::{Change, StreamStatus};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, tags};

/// Adds tags to a stream.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let sent = input.map("Tags")?;
    let mut checks = Checks::new();
    checks.required("tags", &sent);
    if let Some(sent) = &sent {
        tags::check(&mut checks, sent);
    }
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let stream = api.newest(&name).await?.stream;
    if stream.status == StreamStatus::Deleting {
        return Err(api.not_active(&name, stream.status));
    }
    let failed = format!("Failed to add tags to stream {name} under account {}", api.account);
    let set = tags::legal(sent.unwrap_or_default(), &failed)?;
    let change = Change::Tags { consumer: None, set, remove: BTreeSet::new() };
    api.change_tags(&stream, change, &failed).await
}
