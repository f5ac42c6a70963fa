//! What the two operations on shard-level metrics share.

use std::collections::BTreeSet;

use tristream_state::metadata::{Change, ShardMetric};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, Value};

/// Stands for every metric.
const ALL: &str = "ALL";

/// Changes which metrics of a stream's shards are told, by the change that `change` makes of those
/// named.
pub(super) async fn run(
    api: &Api,
    mut input: Members,
    change: impl FnOnce(BTreeSet<ShardMetric>) -> Change,
) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let names = input.list("ShardLevelMetrics")?;
    let names = names.map(|names| {
        names
            .into_iter()
            .filter_map(|name| name.into_text().transpose())
            .collect::<Result<Vec<_>, _>>()
    });
    let names = names.transpose()?;
    let mut checks = Checks::new();
    check(&mut checks, &names);
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let before = api.newest(&name).await?.stream;
    api.check_active(&before)?;
    let names = names.unwrap_or_default();
    let is_named =
        |metric: &ShardMetric| names.iter().any(|name| name == ALL || name == metric.name());
    let named = ShardMetric::ALL.into_iter().filter(is_named).collect();
    api.change(&before, change(named)).await?;
    let after = api.newest(&name).await?.stream;
    Ok(Members::new()
        .with("StreamName", &before.name)
        .with("CurrentShardLevelMetrics", told(&before.settings.shard_metrics))
        .with("DesiredShardLevelMetrics", told(&after.settings.shard_metrics))
        .with("StreamARN", api.arn(&before.name))
        .into())
}

/// The names of metrics, as descriptions list them.
pub(super) fn told(metrics: &BTreeSet<ShardMetric>) -> Vec<Value> {
    metrics.iter().map(|metric| metric.name().into()).collect()
}

fn check(checks: &mut Checks, names: &Option<Vec<String>>) {
    const PATH: &str = "shardLevelMetrics";
    checks.required(PATH, names);
    let Some(names) = names else { return };
    let shown = format!("[{}]", names.join(", "));
    let known: Vec<&str> =
        ShardMetric::ALL.iter().map(|metric| metric.name()).chain([ALL]).collect();
    checks.length(PATH, names.len(), &shown, 1, ShardMetric::ALL.len());
    if names.iter().any(|name| !known.contains(&name.as_str())) {
        let rule = format!(
            "Member must satisfy constraint: [Member must satisfy enum value set: [{}]]",
            known.join(", ")
        );
        checks.broken(PATH, &shown, &rule);
    }
}
