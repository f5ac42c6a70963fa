//! ListStreamConsumers: the registered consumers of a stream by name, page by page.

use serde::{Deserialize, Serialize};
use tristream_proto::domain::Incarnation;

use super::consumers::{shape, status};
use super::validate::{Checks, NEXT_TOKEN, STREAM_ARN};
use super::{Api, Described, Error, Members, Name, Reply, Value, page_token};

const OPERATION: &str = "ListStreamConsumers";
/// Consumers in one answer, also when `MaxResults` is higher.
const CONSUMERS_MAX: usize = 100;

/// Where a page begins.
#[derive(Serialize, Deserialize)]
struct Place {
    stream: Name,
    incarnation: Incarnation,
    /// The last consumer of the page before.
    after: String,
}

/// Lists the consumers of a stream.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let arn = input.text("StreamARN")?;
    let token = input.text("NextToken")?;
    let limit = input.integer("MaxResults")?;
    let created = input.time("StreamCreationTimestamp")?;
    let mut checks = Checks::new();
    checks.integer("maxResults", limit, 1, 10_000);
    checks.text("nextToken", token.as_deref(), NEXT_TOKEN);
    checks.required("streamARN", &arn);
    checks.text("streamARN", arn.as_deref(), STREAM_ARN);
    checks.finish()?;

    let name = api.stream_in(&arn.unwrap_or_default())?;
    if token.is_some() && created.is_some() {
        let text = "NextToken and StreamCreationTimestamp cannot be provided together.";
        return Err(Error::InvalidArgument(text.to_owned()));
    }
    let place = token.map(|token| page_token::open::<Place>(api, OPERATION, &token)).transpose()?;
    let Described { stream, stale } = api.described(&name).await?;
    let is_another = created.is_some_and(|at| at.seconds() != stream.created.seconds())
        || place.as_ref().is_some_and(|place| {
            (&place.stream, place.incarnation) != (&stream.name, stream.incarnation)
        });
    if is_another {
        return Err(api.no_such_stream(&name));
    }
    let after = place.map(|place| place.after);
    let is_after = |name: &String| after.as_ref().is_none_or(|after| name > after);
    let mut rest = stream.settings.consumers.iter().filter(|consumer| is_after(&consumer.name));
    let count = limit.map_or(CONSUMERS_MAX, |limit| (limit as usize).min(CONSUMERS_MAX));
    let page: Vec<_> = rest.by_ref().take(count).collect();
    let token = match page.last() {
        Some(last) if rest.next().is_some() => {
            let incarnation = stream.incarnation;
            let stream = stream.name.clone();
            let place = Place { stream, incarnation, after: last.name.clone() };
            Some(page_token::seal(api, OPERATION, &place)?)
        }
        _ => None,
    };
    let consumers = page
        .into_iter()
        .map(|consumer| shape(api, &stream, consumer, status(api, consumer)).into());
    let output = Members::new().with("Consumers", consumers.collect::<Vec<Value>>());
    Ok(Reply::of_description(output.with_some("NextToken", token), stale))
}
