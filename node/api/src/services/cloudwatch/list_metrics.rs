//! ListMetrics: the metrics of the caller's streams, whether they have values or not. A `NextToken`
//! is the next metric.

use tristream_aws::{Exception, Members, Value};
use tristream_base::metrics::traffic::Metric;
use tristream_state::metadata::Stream;

use super::series::{self, NAMESPACE, is_of_consumer};
use crate::services::{Caller, Context, Outcome};

const PAGE: usize = 500;

/// The dimensions of a metric, of which the first is the stream, and its name.
type Listed = (Vec<(String, String)>, String);

pub(super) async fn run(context: &Context<'_>, caller: Caller<'_>, mut input: Members) -> Outcome {
    let name = input.text("MetricName")?;
    let filters = series::dimensions(&mut input)?;
    let is_ours = input.text("Namespace")?.is_none_or(|it| it == NAMESPACE)
        && input.text("OwningAccount")?.is_none_or(|it| it == caller.account);
    let from: Listed = match input.text("NextToken")? {
        Some(token) => serde_json::from_str(&token).map_err(|_| invalid_token())?,
        None => Listed::default(),
    };
    let is_wanted = |(dimensions, metric): &Listed| {
        let has = |(name, value): (&String, &Option<String>)| {
            dimensions
                .iter()
                .any(|it| it.0 == *name && value.as_ref().is_none_or(|value| it.1 == *value))
        };
        name.as_ref().is_none_or(|it| it == metric) && filters.iter().all(has)
    };
    let streams = series::streams(context, caller).await?;
    let first = from.0.first().map(|it| it.1.clone()).unwrap_or_default();
    let all = streams.range(first..).filter(|_| is_ours).flat_map(|(name, it)| of_stream(name, it));
    let mut wanted = all.filter(|it| *it >= from && is_wanted(it));
    let page: Vec<_> = wanted.by_ref().take(PAGE).map(shown).collect();
    let next = wanted.next().map(|it| serde_json::json!(it).to_string());
    Ok(Some(Members::new().with("Metrics", page).with_some("NextToken", next)))
}

fn of_stream(name: &str, stream: &Stream) -> Vec<Listed> {
    let mut all = Vec::new();
    let mut add = |metric: &str, part: Option<(&str, &str)>| {
        let dimensions = [("StreamName", name)].into_iter().chain(part);
        all.push((
            dimensions.map(|it| (it.0.to_owned(), it.1.to_owned())).collect(),
            metric.to_owned(),
        ));
    };
    for &metric in Metric::ALL {
        if is_of_consumer(metric) {
            for consumer in &stream.settings.consumers {
                add(metric.name(), Some(("ConsumerName", &consumer.name)));
            }
        } else {
            add(metric.name(), None);
        }
    }
    for metric in &stream.settings.shard_metrics {
        for shard in stream.map.shards() {
            add(metric.name(), Some(("ShardId", &shard.id.to_string())));
        }
    }
    all.sort();
    all
}

fn shown((dimensions, name): Listed) -> Value {
    let dimension =
        |(name, value)| Value::from(Members::new().with("Name", name).with("Value", value));
    let dimensions: Vec<_> = dimensions.into_iter().map(dimension).collect();
    Members::new()
        .with("Namespace", NAMESPACE)
        .with("MetricName", name)
        .with("Dimensions", dimensions)
        .into()
}

pub(super) fn invalid_token() -> Exception {
    Exception::new("InvalidNextToken")
        .with_message("The NextToken is not one that this operation has returned.")
}
