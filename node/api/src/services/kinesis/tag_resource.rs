//! TagResource: adds tags to a stream, consumer or queue, which an ARN names.

use std::collections::BTreeSet;

use tristream_state::metadata::{Change, QueueChange};

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, tags};

/// Adds tags to a stream, consumer or queue.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let sent = input.map("Tags")?;
    let mut checks = Checks::new();
    checks.required("tags", &sent);
    if let Some(sent) = &sent {
        tags::check(&mut checks, sent);
    }
    resource.check(&mut checks);
    checks.finish()?;

    let resource = resource.find(api).await?;
    resource.check_lives(api)?;
    let failed =
        format!("Failed to add tags to {} under account {}", resource.title(), api.account);
    let set = tags::legal(sent.unwrap_or_default(), &failed)?;
    if let Some(queue) = &resource.queue {
        return api.change_queue(queue, QueueChange::Tags { set, remove: BTreeSet::new() }).await;
    }
    let change = Change::Tags { consumer: resource.consumer_id(), set, remove: BTreeSet::new() };
    api.change_tags(&resource.stream, change, &failed).await
}
