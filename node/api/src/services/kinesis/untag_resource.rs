//! UntagResource: removes tags of a stream, consumer or queue, which an ARN names.

use std::collections::BTreeMap;

use tristream_state::metadata::{Change, QueueChange};

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, tags};

/// Removes tags from a stream, consumer or queue.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let keys = tags::take_keys(&mut input)?;
    let mut checks = Checks::new();
    tags::check_keys(&mut checks, &keys);
    resource.check(&mut checks);
    checks.finish()?;

    let resource = resource.find(api).await?;
    resource.check_lives(api)?;
    let failed =
        format!("Failed to remove tags from {} under account {}", resource.title(), api.account);
    let remove = keys.unwrap_or_default();
    tags::check_texts(remove.iter(), &failed)?;
    let remove = remove.into_iter().collect();
    if let Some(queue) = &resource.queue {
        return api.change_queue(queue, QueueChange::Tags { set: BTreeMap::new(), remove }).await;
    }
    let change = Change::Tags { consumer: resource.consumer_id(), set: BTreeMap::new(), remove };
    api.change_tags(&resource.stream, change, &failed).await
}
