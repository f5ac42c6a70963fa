//! GetMetricData: one statistic each of several metrics. A `NextToken` names the query and the time
//! of the next value.

use tristream_aws::{Exception, Members, Value};

use super::list_metrics::invalid_token;
use super::put_metric_data::{invalid, list, missing, text};
use super::series::{self, Series, Statistic};
use crate::services::{Caller, Context, Outcome};

const QUERIES_MAX: usize = 500;

struct Query {
    id: String,
    label: Option<String>,
    statistic: Statistic,
    is_returned: bool,
}

pub(super) async fn run(context: &Context<'_>, caller: Caller<'_>, mut input: Members) -> Outcome {
    let queries = list(&mut input, "MetricDataQueries", Value::into_structure)?;
    if !(1..=QUERIES_MAX).contains(&queries.len()) {
        return Err(invalid("MetricDataQueries", &format!("must have 1 to {QUERIES_MAX} members")));
    }
    let (queries, mut all): (Vec<_>, Vec<_>) =
        queries.into_iter().map(|it| take(it, caller)).collect::<Result<_, _>>()?;
    if (0..queries.len()).any(|at| queries[..at].iter().any(|it| it.id == queries[at].id)) {
        return Err(invalid("Id", "must be unique"));
    }
    let order: i64 = match input.text("ScanBy")?.as_deref() {
        None | Some("TimestampDescending") => -1,
        Some("TimestampAscending") => 1,
        _ => return Err(invalid("ScanBy", "must be TimestampDescending or TimestampAscending")),
    };
    let mut room = match input.integer("MaxDatapoints")? {
        Some(..=0) => return Err(invalid("MaxDatapoints", "must be positive")),
        limit => limit.map_or(usize::MAX, |it| it as usize),
    };
    let from: (usize, i64) = match input.text("NextToken")? {
        Some(token) => serde_json::from_str(&token).map_err(|_| invalid_token())?,
        None => (0, i64::MIN),
    };
    series::read(context, caller, &mut input, &mut all).await?;

    let is_mixed = queries.iter().any(|it| it.statistic.0 != queries[0].statistic.0);
    let mut results = Vec::new();
    let mut next = None;
    for (at, (query, one)) in queries.into_iter().zip(&all).enumerate().skip(from.0) {
        if !query.is_returned || next.is_some() {
            continue;
        }
        let points =
            one.periods.iter().map(|(time, it)| ((at, order * time.0.cast_signed()), *time, *it));
        let mut points: Vec<_> = points.filter(|it| it.0 >= from).collect();
        points.sort_by_key(|it| it.0);
        next = points.get(room).map(|it| serde_json::json!(it.0).to_string());
        points.truncate(room);
        room -= points.len();
        let values: Vec<_> = points.iter().map(|it| one.value(query.statistic, it.2)).collect();
        let message =
            |gap| vec![Value::from(Members::new().with("Code", "PartialData").with("Value", gap))];
        let is_partial = next.is_some() || one.gap.is_some();
        let statistic = is_mixed.then_some(query.statistic.0);
        let result = Members::new()
            .with("Id", query.id)
            .with("Label", query.label.unwrap_or_else(|| one.label(&all, statistic)))
            .with("Timestamps", Vec::from_iter(points.iter().map(|it| Value::Time(it.1))))
            .with("Values", values)
            .with("StatusCode", if is_partial { "PartialData" } else { "Complete" })
            .with_some("Messages", one.gap.clone().map(message));
        results.push(Value::from(result));
    }
    Ok(Some(
        Members::new()
            .with("MetricDataResults", results)
            .with_some("NextToken", next)
            .with("Messages", Vec::new()),
    ))
}

fn take(mut query: Members, caller: Caller<'_>) -> Result<(Query, Series), Exception> {
    if query.text("Expression")?.is_some() {
        return Err(invalid(
            "Expression",
            "asks for metric math, SEARCH or Metrics Insights, which Tristream does not support. Use MetricStat",
        ));
    }
    if query.text("AccountId")?.is_some_and(|it| it != caller.account) {
        return Err(invalid("AccountId", "must be the caller's account"));
    }
    let mut stat = query.structure("MetricStat")?.ok_or_else(|| missing("MetricStat"))?;
    let mut metric = stat.structure("Metric")?.ok_or_else(|| missing("Metric"))?;
    let query = Query {
        id: text("Id", query.text("Id")?, 255)?,
        label: query.text("Label")?,
        statistic: Statistic::named("Stat", &stat.text("Stat")?.unwrap_or_default())?,
        is_returned: query.boolean("ReturnData")?.unwrap_or(true),
    };
    Ok((query, Series::take(stat.integer("Period")?, stat.text("Unit")?, &mut metric)?))
}
