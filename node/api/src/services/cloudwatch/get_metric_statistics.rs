//! GetMetricStatistics: several statistics of one metric.

use tristream_aws::{Members, Value};

use super::put_metric_data::{invalid, list};
use super::series::{self, Series, Statistic};
use crate::services::{Caller, Context, Outcome};

pub(super) async fn run(context: &Context<'_>, caller: Caller<'_>, mut input: Members) -> Outcome {
    let mut one = Series::take(input.integer("Period")?, input.text("Unit")?, &mut input)?;
    if !list(&mut input, "ExtendedStatistics", Value::into_text)?.is_empty() {
        return Err(invalid(
            "ExtendedStatistics",
            "asks for percentiles, which Tristream does not support",
        ));
    }
    let names = list(&mut input, "Statistics", Value::into_text)?;
    if !(1..=5).contains(&names.len()) {
        return Err(invalid("Statistics", "must have 1 to 5 members"));
    }
    let statistics =
        names.iter().map(|it| Statistic::named("Statistics", it)).collect::<Result<Vec<_>, _>>()?;
    series::read(context, caller, &mut input, std::slice::from_mut(&mut one)).await?;
    let points = one.periods.iter().map(|(time, samples)| {
        let point = Members::new().with("Timestamp", *time).with("Unit", one.unit());
        statistics.iter().fold(point, |point, it| point.with(it.0, one.value(*it, *samples))).into()
    });
    // The output has no other member for a message.
    let label = one.gap.as_ref().map_or(one.name.clone(), |gap| format!("{} ({gap})", one.name));
    Ok(Some(Members::new().with("Label", label).with("Datapoints", points.collect::<Vec<Value>>())))
}
