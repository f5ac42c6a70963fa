//! `GET /console/api/QUESTION?..`: from the query to the console's types.
//!
//! Invariant: nothing here changes anything.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use http::StatusCode;
use serde_json::Value;
use tristream_console::{Error, Family, Search};
use tristream_proto::domain::{GroupId, ShardId, Timestamp};
use tristream_router as router;
use tristream_services::access::Call;
use tristream_services::consumer_groups::lag::Lag;

use super::rights::Observer;
use crate::http::faults::told;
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
        "report" => observer.report(number("since")?).await,
        "map" => observer.map(&stream()?)?,
        "log" => observer.log(GroupId(query.required("group")?), query.optional("node")?).await?,
        "family" => {
            let family = Family::new(stream()?, query.all("shard")?, query.all("index")?)?;
            observer.family(family, query.optional("node")?).await?
        }
        "denied" => observer.denied(&stream()?),
        "keys" => {
            let shard = query.required::<u32>("shard")?.into();
            observer.reading(stream()?, |reader| reader.keys(shard)).await?
        }
        "records" => {
            let search = query.search()?;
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

struct Query<'a>(&'a str);

impl Query<'_> {
    fn optional<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Error> {
        let found = form_urlencoded::parse(self.0.as_bytes()).find(|(key, _)| key == name);
        let parsed = found.map(|(_, value)| value.parse()).transpose();
        parsed.map_err(|why| Error::Invalid(format!("{name}: {why}")))
    }

    fn all<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Vec<T>, Error> {
        let found = form_urlencoded::parse(self.0.as_bytes()).filter(|(key, _)| key == name);
        let parsed: Result<Vec<T>, T::Err> = found.map(|(_, value)| value.parse()).collect();
        parsed.map_err(|why| Error::Invalid(format!("{name}: {why}")))
    }

    fn required<T: FromStr<Err: Display>>(&self, name: &str) -> Result<T, Error> {
        self.optional(name)?.ok_or_else(|| Error::Invalid(format!("the query is missing {name}")))
    }

    fn search(&self) -> Result<Search, Error> {
        Ok(match (self.optional("number")?, self.optional("key")?) {
            (Some(number), _) => Search::Number(number),
            (None, Some(key)) => Search::Key { key, before: self.optional("next")? },
            (None, None) => Search::Shards {
                from: self.optional("from")?.map(Timestamp),
                only: self.optional::<u32>("shard")?.map(ShardId::from),
                skip: self.optional("next")?.unwrap_or_default(),
            },
        })
    }
}
