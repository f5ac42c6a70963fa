//! `promtool check metrics` objects to no name.

use std::fs::File;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::process::Command;
use tristream_base::metrics::Sample;
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::reading::read_whole;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};

use super::prometheus::page;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn promtool_objects_to_nothing() -> anyhow::Result<()> {
    let page = page_with_optional_metrics().await?;
    let objections = objections(&page).await?;
    ensure!(objections.is_empty(), "{objections}");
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
        let age = page(address)
            .await
            .and_then(|page| value(&page, "tristream_shard_iterator_age_seconds"));
        age.is_ok_and(|age| age > 1.0)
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
