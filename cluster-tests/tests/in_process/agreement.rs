//! What cluster version 8 stores: the settings that all nodes share, and which streams belong to
//! deliveries.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tristream_client::wire::ProposeMetadataRequest;
use tristream_client::wire::peer_client::PeerClient;
use tristream_cluster_tests::clients::{raw_http, sdk};
use tristream_cluster_tests::clusters::in_process::reading::kinesis;
use tristream_cluster_tests::clusters::in_process::{self, PATIENCE, Storage};
use tristream_cluster_tests::clusters::processes::{Cluster, Options, ZONES};
use tristream_cluster_tests::clusters::secured::{self, Policy};
use tristream_cluster_tests::clusters::{admin, binary};
use tristream_cluster_tests::command;
use tristream_server::config::Config;
use tristream_state::metadata::cluster_version::GROWTH;

use super::older_releases::upgrade_by_full_stop;

const DEFAULT: &str = "000000000000";
const OURS: &str = "111111111111";
const OTHER: &str = "222222222222";
/// An ordinary stream that is named like that of the delivery `mine`.
const LOOKALIKE: &str = "tristream.firehose.mine";

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), PATIENCE).await
}

async fn up(arguments: &str) -> anyhow::Result<Cluster> {
    let up_arguments = arguments.split(' ').map(str::to_owned).collect();
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

fn edit(cluster: &Cluster, zone: &str, old: &str, new: &str) -> anyhow::Result<()> {
    let path = cluster.data_dir().join(zone).join("node.toml");
    let text = fs::read_to_string(&path)?;
    ensure!(text.contains(old), "{text}");
    Ok(fs::write(path, text.replace(old, new))?)
}

/// The ARNs that ListStreams returns.
async fn listed(address: &str) -> anyhow::Result<Vec<String>> {
    let body = kinesis(address, "ListStreams", &json!({}), PATIENCE).await?.body;
    let streams = body["StreamSummaries"].as_array().with_context(|| body.to_string())?;
    Ok(streams.iter().filter_map(|it| Some(it["StreamARN"].as_str()?.to_owned())).collect())
}

/// Waits until each node lists only the stream `name`, in this account and region.
async fn wait_owner(cluster: &in_process::Cluster, name: &str, scope: &str) -> anyhow::Result<()> {
    admin::wait("the owner", PATIENCE, async || {
        for seat in 0..3 {
            let found = listed(cluster.kinesis(seat)).await?;
            ensure!(found == [format!("arn:aws:kinesis:{scope}:stream/{name}")], "{found:?}");
        }
        Ok(Some(()))
    })
    .await
}

async fn wait_for_text(address: &str, path: &str, wanted: &str) -> anyhow::Result<()> {
    admin::wait(wanted, PATIENCE, async || {
        let text = String::from_utf8(raw_http::get(address, path, PATIENCE).await?.body)?;
        ensure!(text.contains(wanted), "{text}");
        Ok(Some(()))
    })
    .await
}

async fn restart(
    cluster: &mut in_process::Cluster,
    seats: &[usize],
    change: impl Fn(&mut Config),
) -> anyhow::Result<()> {
    for &seat in seats {
        cluster.stop(seat).await?;
        change(cluster.config_mut(seat));
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await
}

/// Runs `tristream SUBCOMMAND PATH ...`, and returns its messages.
async fn on_path(subcommand: &str, path: &Path, more: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(binary::tristream()?);
    let output = command::output(command.arg(subcommand).arg(path).args(more), PATIENCE).await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_restored_cluster_keeps_its_owner_without_the_flag() -> anyhow::Result<()> {
    let mut cluster =
        up(&format!("--no-worker --secure --account {OURS} --stream orders:1")).await?;
    let shop = secured::create_user(&cluster, "shop", &Policy::Producer("orders")).await?;
    run(&cluster, "put orders first --key k").await?;
    let read = "tail orders --group billing --from trim-horizon";
    command::first_lines(&cluster, read, 1).await?;
    let dir = tempfile::tempdir()?;
    let data = cluster.data_dir();
    let backup = dir.path().display();
    run(&cluster, &format!("backup {backup}")).await?;
    cluster.stop().await?;
    ZONES.iter().try_for_each(|zone| fs::remove_dir_all(data.join(zone)))?;
    let data = data.display();
    run(&cluster, &format!("restore {backup} --data-dir {data} --secret-file {data}/secrets"))
        .await?;
    cluster.use_up_arguments(&["--no-worker"]);
    cluster.up().await?;

    let later = secured::create_user(&cluster, "later", &Policy::Producer("orders")).await?;
    let arn = format!("arn:aws:kinesis:us-east-1:{OURS}:stream/orders");
    for address in cluster.addresses() {
        for key in [&shop, &later] {
            let client = sdk::client_with(&format!("http://{address}"), key, None, 10)?;
            let put = client.put_record().stream_arn(&arn).partition_key("k");
            put.data(vec![0].into()).send().await?;
        }
    }
    command::first_lines(&cluster, &read.replace("billing", "audit"), 1).await?;
    let groups = run(&cluster, "group list").await?;
    let is_foreign = groups.contains(OURS) || groups.contains(DEFAULT);
    ensure!(groups.contains("billing") && groups.contains("audit") && !is_foreign, "{groups}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_adopts_the_account_and_refuses_another_one() -> anyhow::Result<()> {
    let mut cluster = up(&format!("--no-worker --account {OURS} --stream orders:1")).await?;
    let zone = ZONES[2];
    let address = cluster.kinesis(ZONES[2])?;
    let refusal = format!("the cluster's account is {OURS}, but this node is set to {OTHER}");
    cluster.wipe(zone).await?;
    edit(&cluster, zone, OURS, OTHER)?;
    cluster.join(zone)?;
    wait_for_text(&address, "/readyz", &refusal).await?;

    cluster.kill(zone).await?;
    edit(&cluster, zone, "account =", "# account =")?;
    cluster.join(zone)?;
    let first =
        admin::wait("a response", PATIENCE, async || listed(&address).await.map(Some)).await?;
    ensure!(first == [format!("arn:aws:kinesis:us-east-1:{OURS}:stream/orders")], "{first:?}");

    cluster.terminate(zone).await?;
    edit(&cluster, zone, "# account =", "account =")?;
    cluster.restart(zone)?;
    cluster.wait_gone(zone).await?;
    ensure!(cluster.last_words().contains(&refusal), "{}", cluster.last_words());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_retention_override_that_not_all_nodes_share_deletes_nothing() -> anyhow::Result<()> {
    let mut cluster = up("--no-worker --retention-override 2d --stream orders:1").await?;
    run(&cluster, "put orders first --key k").await?;
    cluster.stop().await?;
    for (zone, seconds) in ZONES.into_iter().zip(["1", "2", "1"]) {
        edit(&cluster, zone, "172800", seconds)?;
    }
    // `up` would reset these values.
    ZONES.into_iter().try_for_each(|zone| cluster.restart(zone))?;
    cluster.wait_ready(ZONES[0]).await?;
    // Every node that could lead the shard would have trimmed it by then.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let records = run(&cluster, "tail orders --from trim-horizon --no-follow").await?;
    ensure!(records.contains("first"), "the record has expired");
    wait_for_text(&cluster.addresses()[0], "/admin/v1/cluster", "but uses the cluster's").await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_disagree_at_an_upgrade_keep_serving_until_the_owner_is_clear()
-> anyhow::Result<()> {
    let mut cluster = in_process::Cluster::start_with(Storage::Simulated, |config| {
        config.cluster_version_max = GROWTH;
        if config.az == ZONES[0] {
            config.account = OURS.into();
            config.region = "eu-west-1".into();
        }
    })
    .await?;
    cluster.create_stream("orders", 1).await?;
    upgrade_by_full_stop(&mut cluster, &[0, 1, 2]).await?;
    cluster.wait_ready(&[0, 1, 2]).await?;
    wait_for_text(cluster.kinesis(0), "/admin/v1/cluster", "the nodes disagree on who owns")
        .await?;
    for (seat, account) in [OURS, DEFAULT, DEFAULT].into_iter().enumerate() {
        ensure!(listed(cluster.kinesis(seat)).await?.concat().contains(account));
    }
    restart(&mut cluster, &[1], |it| (it.account, it.region) = (OURS.into(), "eu-west-1".into()))
        .await?;
    wait_owner(&cluster, "orders", &format!("eu-west-1:{OURS}")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn an_older_backup_gets_its_owner_and_its_ordinary_streams_back() -> anyhow::Result<()> {
    let older =
        |config: &mut Config| (config.cluster_version_max, config.account) = (GROWTH, OURS.into());
    let old = in_process::Cluster::start_with(Storage::Simulated, older).await?;
    ensure!(old.create_stream(LOOKALIKE, 1).await.is_err(), "older nodes would hide it");
    // The command with which release 0.4.0 created such a stream. Only the leader accepts it.
    let create = json!({
        "command": "create_stream", "name": LOOKALIKE, "shard_count": 1, "mode": "PROVISIONED",
        "now": 1_700_000_000_000_u64, "record_bytes_max": 1 << 20, "nodes": [1, 2, 3], "settings": {"regional": true},
    });
    for node in &old.config(0).nodes {
        let channel =
            tonic::transport::Endpoint::new(format!("http://{}", node.peer))?.connect_lazy();
        let request =
            ProposeMetadataRequest { command: create.to_string().into(), deadline_ms: 30_000 };
        PeerClient::new(channel).propose_metadata(request).await?;
    }
    old.wait_active(LOOKALIKE).await?;
    ensure!(listed(old.kinesis(0)).await?.is_empty(), "the prefix decides until the version rises");
    let backup = tempfile::tempdir()?;
    on_path("backup", backup.path(), &["--endpoint", &old.config(0).own().peer]).await?;
    drop(old);

    // One node's value is enough for a restored cluster. A value that all have forgotten cannot be
    // given later, because the cluster has a stream.
    let mut new = in_process::Cluster::prepare(Storage::Real, |_| {})?;
    new.config_mut(2).region = "eu-west-1".into();
    let dir = new.data_dir(0).display().to_string();
    let said = on_path("restore", backup.path(), &["--az", ZONES[0], "--data-dir", &dir]).await?;
    ensure!(said.contains("does not record its cluster's `account`"), "{said}");
    restart(&mut new, &[0, 1, 2], |_| {}).await?;
    wait_owner(&new, LOOKALIKE, &format!("eu-west-1:{DEFAULT}")).await?;
    restart(&mut new, &[0, 1, 2], |config| config.account = OURS.into()).await?;
    wait_for_text(new.kinesis(0), "/admin/v1/cluster", "because it has the stream").await?;
    wait_owner(&new, LOOKALIKE, &format!("eu-west-1:{DEFAULT}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_leaves_an_ordinary_stream_of_its_name_alone() -> anyhow::Result<()> {
    let cluster = Cluster::start(Options::default()).await?;
    let address = cluster.kinesis(ZONES[0])?;
    run(&cluster, &format!("stream create {LOOKALIKE} --shards 1 --wait")).await?;
    let call = async |operation: &str, name: &str, input: &Value, wanted: &str| {
        let target = format!("Firehose_20150804.{operation}");
        let mut input = input.clone();
        input["DeliveryStreamName"] = name.into();
        let headers = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", &target)];
        let body = serde_json::to_vec(&input)?;
        let response = raw_http::send(&address, "POST", "/", &headers, &body, PATIENCE).await?;
        let text = format!("{} {}", response.status, String::from_utf8(response.body)?);
        ensure!(text.contains(wanted), "{operation} {name}: {text}");
        Ok(Some(()))
    };
    let role = format!("arn:aws:iam::{DEFAULT}:role/any");
    let arn = listed(&address).await?.concat();
    let mut delivery =
        json!({"S3DestinationConfiguration": {"BucketARN": "arn:aws:s3:::lake", "RoleARN": role}});
    let create = "CreateDeliveryStream";
    let record = json!({"Record": {"Data": "eA=="}});
    admin::wait("a worker", PATIENCE, async || call(create, "own", &delivery, "200 ").await)
        .await?;
    call("PutRecord", "own", &record, "200 ").await?;
    call(create, "mine", &delivery, "ResourceInUseException").await?;
    call("PutRecord", "mine", &record, "ResourceNotFoundException").await?;
    call("DeleteDeliveryStream", "mine", &json!({}), "ResourceNotFoundException").await?;
    delivery["DeliveryStreamType"] = "KinesisStreamAsSource".into();
    delivery["KinesisStreamSourceConfiguration"] =
        json!({"KinesisStreamARN": arn, "RoleARN": role});
    call(create, "mine", &delivery, "200 ").await?;
    call("DeleteDeliveryStream", "mine", &json!({}), "200 ").await?;
    run(&cluster, &format!("put {LOOKALIKE} still-here --key k")).await?;
    ensure!(listed(&address).await? == [arn]);

    run(&cluster, "stream delete tristream.firehose.own").await?;
    admin::wait("the deletion", PATIENCE, async || {
        Ok((!run(&cluster, "stream list").await?.contains("firehose.own")).then_some(()))
    })
    .await?;
    let reuse = "stream create tristream.firehose.own";
    ensure!(run(&cluster, reuse).await.is_err(), "the delivery would read this stream");
    call("DeleteDeliveryStream", "own", &json!({}), "200 ").await?;
    run(&cluster, reuse).await.map(drop)
}
