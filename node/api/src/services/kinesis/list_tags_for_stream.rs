//! ListTagsForStream: the tags of a stream by key, page by page.

use std::ops::Bound;

use super::address::Address;
use super::validate::{Checks, Text};
use super::{Api, Described, Error, Members, Reply, tags};

const KEY: Text = Text::new(1, 128);
/// Also the default: all tags that a stream can have.
const LIMIT_MAX: i64 = 50;

/// Lists the tags of a stream.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let after = input.text("ExclusiveStartTagKey")?;
    let limit = input.integer("Limit")?;
    let mut checks = Checks::new();
    checks.integer("limit", limit, 1, LIMIT_MAX);
    checks.text("exclusiveStartTagKey", after.as_deref(), KEY);
    address.check(&mut checks);
    checks.finish()?;

    let Described { stream, stale } = api.described(&address.resolve(api)?).await?;
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut rest = stream.tags.range((from, Bound::Unbounded));
    let page = tags::list(rest.by_ref().take(limit.unwrap_or(LIMIT_MAX) as usize));
    let more = rest.next().is_some();
    Ok(Reply::of_description(Members::new().with("Tags", page).with("HasMoreTags", more), stale))
}
