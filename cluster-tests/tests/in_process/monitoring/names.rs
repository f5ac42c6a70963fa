//! `promtool check metrics` objects only to deprecated names, and each of those has a successor
//! with the same value.

use std::collections::BTreeSet;
use std::fs::File;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::process::Command;
use tristream_base::metrics::Sample;
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::reading::read_whole;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};

use super::prometheus::page;

/// Each deprecated name, its successor, and how many of the old units make one of the new.
const DEPRECATED: [(&str, &str, f64); 3] = [
    ("tristream_cloudwatch_sum", "tristream_cloudwatch_summed", 1.0),
    ("tristream_log_open_milliseconds", "tristream_log_open_seconds", 1e3),
    ("tristream_shard_iterator_age_milliseconds", "tristream_shard_iterator_age_seconds", 1e3),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn promtool_objects_only_to_deprecated_names() -> anyhow::Result<()> {
    let page = page_with_optional_metrics().await?;
    let objections = objections(&page).await?;
    let named: BTreeSet<&str> = objections.lines().map(super::word).collect();
    ensure!(named == DEPRECATED.map(|(old, ..)| old).into(), "{objections}");
    for (old, new, factor) in DEPRECATED {
        let was = value(&page, old)?;
        let is = value(&page, new)?;
        ensure!(is > 0.0 && (was - is * factor).abs() < 1.0, "{old} is {was}, {new} is {is}");
    }
    Ok(())
}

fn value(page: &str, name: &str) -> anyhow::Result<f64> {
    let line = page.lines().find(|line| super::word(line) == name);
    let (_, value) = line.and_then(|line| line.rsplit_once(' ')).context(format!("no {name}"))?;
    Ok(value.parse()?)
}

/// The metrics of a node that has those of a single shard and of a client, too.
async fn page_with_optional_metrics() -> anyhow::Result<String> {
    let cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream("orders", 1).await?;
    let address = cluster.kinesis(0);
    let sample = Sample { count: 2.0, sum: 70.0, maximum: 40.0 };
    cluster.node(0).metrics().observe_reported("KCL", "Lag", "Count", &[], sample);
    let enable = json!({ "StreamName": "orders", "ShardLevelMetrics": ["ALL"] });
    raw_http::kinesis(address, "EnableEnhancedMonitoring", &enable, PATIENCE).await?;
    let put = json!({ "StreamName": "orders", "PartitionKey": "k", "Data": "eA==" });
    raw_http::kinesis(address, "PutRecord", &put, PATIENCE).await?;
    wait_until("a reader has got a record that is a second old", async || {
        let _ = read_whole(address, "orders").await;
        let age = page(address).await.and_then(|page| value(&page, DEPRECATED[2].0));
        age.is_ok_and(|age| age > 1e3)
    })
    .await?;
    page(address).await
}

/// What `promtool check metrics` prints.
async fn objections(page: &str) -> anyhow::Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, in_text_format(page))?;
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(File::open(&file)?).kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, promtool.output()).await??;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Nodes serve OpenMetrics, which describes a counter without its suffix `_total`. `promtool` reads
/// only the older text format, which describes it with the suffix.
fn in_text_format(page: &str) -> String {
    let counters =
        page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
    counters.fold(page.to_owned(), |page, name| {
        page.replace(&format!("# HELP {name} "), &format!("# HELP {name}_total "))
            .replace(&format!("# TYPE {name} "), &format!("# TYPE {name}_total "))
    })
}
