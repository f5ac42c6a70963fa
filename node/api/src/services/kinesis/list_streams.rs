//! ListStreams: the streams of the account by name, in every status, page by page.

use tristream_proto::domain::limits::LIST_STREAMS_DEFAULT;

use super::validate::{Checks, NAME, NEXT_TOKEN};
use super::{Api, Error, Members, Reply, Value, page_token, shapes};

const OPERATION: &str = "ListStreams";

/// Lists the streams.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let limit = input.integer("Limit")?;
    let after = input.text("ExclusiveStartStreamName")?;
    let token = input.text("NextToken")?;
    let mut checks = Checks::new();
    checks.integer("limit", limit, 1, 10_000);
    checks.text("exclusiveStartStreamName", after.as_deref(), NAME);
    checks.text("nextToken", token.as_deref(), NEXT_TOKEN);
    checks.finish()?;

    let after: Option<String> = match (after, token) {
        (Some(_), Some(_)) => {
            return Err(Error::InvalidArgument(
                "NextToken and ExclusiveStartStreamName cannot be provided together.".to_owned(),
            ));
        }
        (None, Some(token)) => Some(page_token::open(api, OPERATION, &token)?),
        (after, None) => after,
    };
    let count =
        limit.map_or(LIST_STREAMS_DEFAULT, |limit| (limit as usize).min(LIST_STREAMS_DEFAULT));
    let view = api.streams.confirmed_view().await?;
    let mut rest = api.own_streams(&view);
    rest.retain(|stream| !stream.is_of_delivery());
    rest.retain(|stream| after.as_deref().is_none_or(|after| stream.name.as_str() > after));
    rest.sort_by(|one, other| one.name.as_str().cmp(other.name.as_str()));
    let mut rest = rest.into_iter();
    let page: Vec<_> = rest.by_ref().take(count).collect();
    let more = rest.next().is_some();
    let token = match page.last() {
        Some(last) if more => Some(page_token::seal(api, OPERATION, &last.name.as_str())?),
        _ => None,
    };
    let names: Vec<Value> = page.iter().map(|stream| Value::from(&stream.name)).collect();
    let summaries: Vec<Value> =
        page.iter().map(|stream| shapes::head(api, stream).into()).collect();
    Ok(Members::new()
        .with("StreamNames", names)
        .with("HasMoreStreams", more)
        .with_some("NextToken", token)
        .with("StreamSummaries", summaries)
        .into())
}
