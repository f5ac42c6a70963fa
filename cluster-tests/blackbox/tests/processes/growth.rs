//! Clusters of real processes get additional nodes and lose one, through the commands of an
//! operator.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::primitives::Blob;
use flate2::read::GzDecoder;
use serde_json::Value;
use tristream_blackbox::clients::Kind;
use tristream_blackbox::clients::producers::Pace;
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::processes::{Added, Cluster, Options, ZONES};
use tristream_blackbox::clusters::{admin, ports};
use tristream_blackbox::command;
use tristream_blackbox::runs::scenario::{Load, Run};

const LIMIT: Duration = Duration::from_secs(120);

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn up_runs_six_nodes_and_does_not_restart_a_removed_one() -> anyhow::Result<()> {
    let first = ports::free(12, None)?;
    let up_arguments = ["--nodes", "6", "--respawn", "--no-worker"].map(str::to_owned).into();
    let options = Options { ports: Some((first, first + 6)), up_arguments, ..Options::default() };
    let mut cluster = Cluster::start(options).await?;
    six_nodes(&mut cluster, first).await.with_context(|| cluster.last_words())
}

async fn six_nodes(cluster: &mut Cluster, first: u16) -> anyhow::Result<()> {
    let leaving = local(first + 3);
    let staying = local(first + 5);
    let status = run(cluster, "status").await?;
    for name in ["az-a-2", "az-b-2", "az-c-2"] {
        ensure!(status.contains(name), "{name} is missing: {status}");
    }
    ensure!(admin::view(&leaving).await?.nodes.len() == 6, "{status}");
    let client = sdk::client(&leaving, 5);
    sdk::create_stream(&client, "orders", 4).await?;
    for key in 0..20 {
        let put = client.put_record().stream_name("orders").partition_key(key.to_string());
        put.data(Blob::new("kept")).send().await?;
    }
    wait_records(&leaving, 20).await?;

    run(cluster, "node remove az-a-2").await?;
    let shared = &*cluster;
    let words = "az-a-2 was removed from the cluster and has stopped";
    admin::wait("`up` to report the removal", LIMIT, async || {
        Ok(shared.last_words().contains(words).then_some(()))
    })
    .await?;
    run(cluster, "put orders later").await?;
    wait_records(&staying, 21).await?;
    ensure!(!cluster.last_words().contains("restarting it"), "a node was restarted");

    cluster.stop().await?;
    cluster.up().await?;
    let printed = fs::read_to_string(cluster.data_dir().with_file_name("up.out"))?;
    let kinesis = printed.split(' ').find(|word| word.starts_with("kinesis=")).unwrap_or_default();
    ensure!(kinesis.contains(&staying) && !kinesis.contains(&leaving), "{printed}");
    wait_records(&staying, 21).await?;
    cluster.stop().await
}

/// The number of records that the node at `address` returns for a stream, whose shards may be
/// closed.
async fn count(address: &str, stream: &str) -> anyhow::Result<usize> {
    let client = sdk::client(address, 5);
    let mut records = 0;
    for shard in sdk::shards(&client, stream).await? {
        let mut iterator = Some(sdk::oldest(&client, stream, &shard).await?);
        while let Some(from) = iterator {
            let page = client.get_records().shard_iterator(from).send().await?;
            records += page.records().len();
            let is_behind = page.millis_behind_latest() > Some(0);
            iterator = if is_behind { page.next_shard_iterator().map(str::to_owned) } else { None };
        }
    }
    Ok(records)
}

async fn wait_records(address: &str, expected: usize) -> anyhow::Result<()> {
    admin::wait(&format!("{expected} records at {address}"), LIMIT, async || {
        let found = count(address, "orders").await?;
        ensure!(found == expected, "it has {found}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_0cdde0a_is_upgraded_and_grows_under_load() -> anyhow::Result<()> {
    let (cluster, expected) = upgraded().await?;
    let load = Load {
        stream: "growth",
        shards: 4,
        producers: 2,
        clients: [Kind::PatientNative, Kind::PatientHttp],
        pace: Pace { batch_max: 10, pause: Duration::from_millis(20), again: false },
        seed: 38,
    };
    let mut run = Run::start(cluster, &load).await?;
    // The added processes outlive the steps, because the records are read back through them.
    let _added = run.finish(&|_| {}, async |run: &mut Run| grow(run, &expected).await).await;
    run.demand_recovery()?;
    let complaints = run.producers.complaints();
    let promises = run.promises();
    let failures: Vec<&str> = complaints.iter().map(|it| it.failure.why.as_str()).collect();
    ensure!(failures.is_empty(), "{failures:#?}");
    ensure!(promises.iter().all(|promise| promise.holds), "{promises:#?}");
    Ok(())
}

/// A cluster on the data of the release, and the `expected.json` of that data (see `stored.rs`).
async fn upgraded() -> anyhow::Result<(Cluster, Value)> {
    // Records expire by the wall clock.
    let up_arguments = ["--retention-override", "3650d", "--no-worker"].map(str::to_owned).into();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    cluster.stop().await?;
    let stored = tempfile::tempdir()?;
    let archive = File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/../stored/0cdde0a.tar.gz"))?;
    tar::Archive::new(GzDecoder::new(archive)).unpack(stored.path())?;
    for zone in ZONES {
        let from = stored.path().join("data").join(zone);
        let to = cluster.data_dir().join(zone);
        for settings in ["node.toml", "tls.toml"] {
            fs::copy(to.join(settings), from.join(settings))?;
        }
        fs::remove_dir_all(&to)?;
        fs::rename(from, to)?;
    }
    cluster.up().await?;
    let expected = serde_json::from_slice(&fs::read(stored.path().join("expected.json"))?)?;
    Ok((cluster, expected))
}

/// Adds a node to each zone, as on other machines, and waits until replicas have moved to them.
async fn grow(scenario: &mut Run, expected: &Value) -> anyhow::Result<Vec<Added>> {
    let added = scenario.cluster.grow(&["--retention-override", "3650d"]).await?;
    let addresses: Vec<String> = added.iter().map(|node| node.kinesis.clone()).collect();
    for (stream, records) in expected["records"].as_object().context("no records")? {
        let found = count(&addresses[0], stream).await?;
        let stored = records.as_array().map(Vec::len);
        ensure!(Some(found) == stored, "{stream} has {found} of {stored:?} records");
    }
    scenario.addresses = addresses;
    Ok(added)
}
