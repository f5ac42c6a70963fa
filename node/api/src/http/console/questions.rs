//! `GET /console/api/QUESTION?..`: from the query to the console's types.
//!
//! Invariant: nothing here changes anything.

use std::sync::Arc;

use http::StatusCode;
use serde_json::Value;
use tristream_console::{Change, Error, Family, Gap, Search, Shards};
use tristream_proto::domain::{GroupId, ShardId, Timestamp};
use tristream_router as router;
use tristream_services::access::Call;
use tristream_services::consumer_groups::lag::Lag;

use super::rights::Observer;
use crate::http::faults::told;
use crate::http::query::Query;
use crate::http::reply::Answer;

pub(super) async fn answer(
    observer: Observer<'_>,
    lag: Option<Arc<Lag>>,
    question: &str,
    query: &str,
) -> Result<Answer, Error> {
    let query = Query(query);
    let call = observer.call;
    let number = |name| query.optional(name).map(Option::unwrap_or_default);
    let stream = || query.required("stream");

    Ok(match question {
        "cluster" => observer.cluster().await,
        "hour" => observer.hour(number("edition")?, number("seen")?).await,
        "report" => {
            let gaps: Vec<Gap> = query.all("gap")?;
            observer.report(number("since")?, &gaps).await
        }
        "map" => observer.map(&stream()?)?,
        "log" => observer.log(GroupId(query.required("group")?), query.optional("node")?).await?,
        "family" => {
            let family = Family::new(stream()?, query.all("shard")?, query.all("index")?)?;
            observer.family(family, query.optional("node")?).await?
        }
        "last-put" => observer.last_put(&stream()?).await?,
        "denied" => observer.denied(&stream()?),
        "check" => {
            let json: String = query.required("change")?;
            let change: Change = super::parsed(json.as_bytes())?;
            observer.check(&change).await?
        }
        "keys" => {
            let shard = query.required::<u32>("shard")?.into();
            observer.reading(stream()?, |reader| reader.keys(shard)).await?
        }
        "records" => {
            let search = search(&query)?;
            observer.reading(stream()?, |reader| reader.records(search)).await?
        }
        "receipt" => {
            let number = query.required("number")?;
            observer.reading(stream()?, |reader| reader.receipt(number)).await?
        }
        "queues" => observer.queues().await,
        "consumers" => {
            let lag =
                lag.ok_or_else(|| router::Error::Unavailable("the node is starting".into()))?;
            let selected: String = query.optional("selected")?.unwrap_or_default();
            let mut overview = Box::pin(lag.overview(&selected)).await?;
            redact(call, &mut overview["selected"]);
            overview["groups"].as_array_mut().into_iter().flatten().for_each(|it| redact(call, it));
            told(StatusCode::OK, &overview)
        }
        _ => super::not_found(),
    })
}

/// Hides the error of a group's job from a caller who may not read its records.
fn redact(call: &Call, group: &mut Value) {
    let text = |path| group.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
    let stream = text("/stream");
    let code = text("/job/report/last_error/code");
    if let Some(Value::String(message)) = group.pointer_mut("/job/report/last_error/message") {
        call.redact(&stream, &code, message);
    }
}

fn search(query: &Query<'_>) -> Result<Search, Error> {
    if let Some(number) = query.optional("number")? {
        return Ok(Search::Number(number));
    }
    if let Some(key) = query.optional("key")? {
        return Ok(Search::Key { key, before: query.optional("next")? });
    }

    let only = query.optional::<u32>("shard")?.map(ShardId::from);
    let shards = Shards { only, skip: query.optional("skip")?.unwrap_or_default() };
    Ok(match query.optional("from")?.map(Timestamp) {
        Some(from) => Search::Time { shards, from, after: query.optional("next")? },
        None => Search::Newest(shards),
    })
}
