//! ListTagsForResource: all tags of a stream, consumer or queue, which an ARN names.

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, tags};

/// Lists the tags of a stream, consumer or queue.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let mut checks = Checks::new();
    resource.check(&mut checks);
    checks.finish()?;

    let resource = resource.find(api).await?;
    let tags = resource.consumer.as_ref().map_or(&resource.stream.tags, |consumer| &consumer.tags);
    let tags = resource.queue.as_ref().map_or(tags, |queue| &queue.tags);
    Ok(Members::new().with("Tags", tags::list(tags.iter())).into())
}
