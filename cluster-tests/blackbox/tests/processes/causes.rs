//! Lasting failures, as clients and operators see them: each message names the cause and the
//! remedy.

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tristream_blackbox::clients::{leases, raw_http};
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::{admin, ports};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(60);
const RECOVER: &str = "`tristream recover`";

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

/// Waits until `ask` returns a text with all of `words`.
async fn says(
    words: &[&str],
    ask: impl AsyncFn() -> anyhow::Result<Vec<u8>>,
) -> anyhow::Result<()> {
    admin::wait(&format!("{words:?}"), LIMIT, async || {
        let text = String::from_utf8(ask().await?)?;
        ensure!(words.iter().all(|it| text.contains(it)), "{text}");
        Ok(Some(()))
    })
    .await
}

async fn prints(cluster: &Cluster, line: &str, words: &[&str]) -> anyhow::Result<()> {
    let output = async || {
        let output = command::output(&mut cluster.tristream(line), LIMIT).await?;
        Ok([output.stdout, output.stderr].concat())
    };
    says(words, output).await.with_context(|| format!("tristream {line}"))
}

/// Creates a table, and adds items until not even a small one fits.
async fn fill(address: &str, table: &str) -> anyhow::Result<()> {
    let definition = json!({
        "TableName": table,
        "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "k", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    leases::call(address, "CreateTable", definition).await?;
    let mut bytes = 400_000;
    for key in 0..200 {
        let item = json!({ "k": { "S": key.to_string() }, "v": { "S": "x".repeat(bytes) } });
        let put = leases::call(address, "PutItem", json!({ "TableName": table, "Item": item }));
        if let Err(error) = put.await {
            ensure!(error.to_string().contains("ItemCollectionSizeLimitExceeded"), "{error}");
            if bytes == 0 {
                return Ok(());
            }
            bytes /= 4;
        }
    }
    anyhow::bail!("{table} has no limit")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn an_application_that_fills_the_tables_is_named_and_stops_no_other() -> anyhow::Result<()> {
    let cluster = Cluster::start(Options::default()).await?;
    let address = &cluster.kinesis("az-a")?;
    run(&cluster, "stream create orders --shards 1").await?;
    run(&cluster, "put orders first").await?;
    fill(address, "greedy").await?;
    leases::create(address).await?;
    leases::call(address, "UpdateItem", leases::renewal("shard", 0, "TRIM_HORIZON")).await?;
    prints(&cluster, "status", &["the lease tables are full", "the largest is greedy"]).await?;

    fill(address, "greedy-too").await?;
    leases::call(address, "UpdateItem", leases::renewal("shard", 1, &"9".repeat(56))).await?;
    let options =
        tristream_client::Options { deadline: Duration::from_secs(3), ..Default::default() };
    let client = tristream_client::Client::connect(cluster.peers(), options)?;
    let stream = "orders".parse()?;
    let join = async || Ok(Some(client.group(&stream, "readers").await?));
    let mut member = admin::wait("a new group", LIMIT, join).await?;

    // Small items that grow take the last reserve, as far as new groups are concerned.
    let table = json!({ "TableName": "greedy-too" });
    leases::call(address, "DeleteTable", table).await?;
    for bytes in [0, 2_000] {
        let put = |key: usize| {
            let item =
                json!({ "leaseKey": { "S": key.to_string() }, "v": { "S": "x".repeat(bytes) } });
            json!({ "PutRequest": { "Item": item } })
        };
        for first in (0..3_300).step_by(25) {
            let items = Value::from_iter((first..first + 25).map(put));
            leases::call(address, "BatchWriteItem", json!({ "RequestItems": { "leases": items } }))
                .await?;
        }
    }
    let refusal = async || Ok(format!("{:?}", client.group(&stream, "late").await.err()).into());
    says(&["StorageFull", "lease tables"], refusal).await?;
    run(&cluster, "put orders second").await?;
    tokio::time::timeout(LIMIT, member.next()).await??.commit().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_group_without_a_majority_names_its_missing_nodes() -> anyhow::Result<()> {
    let first = ports::free(12, None)?;
    let up_arguments = ["--nodes", "6", "--no-worker"].map(str::to_owned).into();
    let options = Options { ports: Some((first, first + 6)), up_arguments, ..Options::default() };
    let mut cluster = Cluster::start(options).await?;
    let address = &cluster.kinesis("az-c")?;
    // The second stream goes to the additional nodes, so that the metadata keeps its majority.
    run(&cluster, "stream create other --shards 1").await?;
    run(&cluster, "stream create orders --shards 1").await?;
    run(&cluster, "moves --wait").await?;
    let client = tristream_client::Client::connect(cluster.peers(), Default::default())?;
    let status = client.cluster_status().await?;
    let voters = &status.groups.last().context("no shard")?.members;
    let lost = status.nodes.iter().filter(|it| voters.contains(&it.id) && it.az != "az-c");
    let mut lost = Vec::from_iter(lost.map(|it| it.name()));
    lost.sort_unstable();
    let kill = |name: &str| {
        let pid = std::fs::read_to_string(cluster.data_dir().join(name).join("node.pid"))?;
        anyhow::Ok(kill_process(
            Pid::from_raw(pid.trim().parse()?).context("no pid")?,
            Signal::KILL,
        )?)
    };
    lost.iter().try_for_each(|name| kill(name))?;

    let who = format!("{} does not respond and {} does not respond", lost[0], lost[1]);
    let words = ["no majority", &who, RECOVER];
    let remove = format!("node remove {} --timeout 1s", lost[0]);
    prints(&cluster, "status", &[&who, "shards of orders", RECOVER]).await?;
    let record = json!({ "StreamName": "orders", "PartitionKey": "k", "Data": "" });
    tokio::try_join!(
        prints(&cluster, "status --json", &words),
        prints(&cluster, "moves", &words),
        prints(&cluster, "put orders lost", &words),
        prints(&cluster, &remove, &words),
        says(&words, async || Ok(raw_http::kinesis(address, "PutRecord", &record, LIMIT)
            .await?
            .body)),
    )?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_without_a_majority_names_the_missing_nodes() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    cluster.kill("az-a").await?;
    cluster.wipe("az-b").await?;
    cluster.join("az-b")?;
    let readiness =
        async || Ok(raw_http::get(&cluster.kinesis("az-b")?, "/readyz", LIMIT).await?.body);
    says(&["no majority", "az-a and az-b", RECOVER], readiness).await
}

async fn readiness(cluster: &Cluster, zone: &str, words: &[&str]) -> anyhow::Result<()> {
    let address = cluster.kinesis(zone)?;
    says(words, async || Ok(raw_http::get(&address, "/readyz", LIMIT).await?.body)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_with_swapped_addresses_is_not_ready_and_names_them() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    run(&cluster, "stream create orders --shards 1").await?;
    cluster.kill("az-b").await?;
    let file = cluster.data_dir().join("az-b/node.toml");
    let a = cluster.peer("az-a")?;
    let c = cluster.peer("az-c")?;
    let settings = std::fs::read_to_string(&file)?;
    std::fs::write(file, settings.replace(&a, "<>").replace(&c, &a).replace("<>", &c))?;
    cluster.restart("az-b")?;

    let cause = format!("az-a's address {c} leads to az-c instead");
    readiness(&cluster, "az-b", &["put=no", &cause]).await?;
    let address = &cluster.kinesis("az-b")?;
    let record = json!({ "StreamName": "orders", "PartitionKey": "k", "Data": "" });
    says(&[&cause], async || {
        Ok(raw_http::kinesis(address, "PutRecord", &record, LIMIT).await?.body)
    })
    .await?;
    let moves = run(&cluster, &format!("moves --endpoint {}", cluster.peer("az-b")?)).await?;
    ensure!(!moves.contains(RECOVER), "{moves}");
    for path in ["/readyz", "/readyz?node"] {
        let response = raw_http::get(address, path, LIMIT).await?;
        let text = String::from_utf8(response.body)?;
        ensure!(response.status == 503 && !text.contains(RECOVER), "{path}: {text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_outside_a_cluster_says_what_it_waits_for() -> anyhow::Result<()> {
    let up_arguments = ["--secure", "--no-worker"].map(str::to_owned).into();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    cluster.wipe("az-b").await?;
    // With any other data directory than its own, the node does not look for the secret of `up`.
    let file = cluster.data_dir().join("az-b/node.toml");
    let settings = std::fs::read_to_string(&file)?;
    std::fs::write(file, settings.replace(r#"data_dir = ".""#, r#"data_dir = "data""#))?;
    cluster.join("az-b")?;
    readiness(&cluster, "az-b", &["waiting to join", "another cluster secret or none"]).await?;

    cluster.kill_all().await?;
    std::fs::remove_dir_all(cluster.data_dir().join("secrets"))?;
    cluster.restart("az-b")?;
    readiness(&cluster, "az-b", &["waiting to found a cluster", "az-a does not respond"]).await?;
    prints(&cluster, "status", &["see /readyz"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_log_without_its_identity_is_refused_and_can_be_restored() -> anyhow::Result<()> {
    let account = ["--account", "111122223333"];
    let up_arguments = account.map(str::to_owned).into();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    run(&cluster, "stream create orders --shards 1").await?;
    run(&cluster, "put orders kept").await?;
    run(&cluster, "moves --wait").await?;
    cluster.stop().await?;
    let data = cluster.data_dir();
    let old = cluster.data_dir().with_file_name("old");
    let identity = data.join("az-a/identity.toml");
    let start = format!("node --config {}/az-a/node.toml", data.display());
    let words = ["holds a log, but no identity", "--join", "tristream restore"];
    std::fs::write(&identity, "format = 1\naz = 'az-a'\nnonce = 'blank'")?;
    prints(&cluster, &start, &words).await?;
    std::fs::remove_file(&identity)?;
    prints(&cluster, &start, &words).await?;
    ensure!(!identity.exists(), "a new identity was written");

    std::fs::rename(&data, &old)?;
    run(&cluster, &format!("restore {}/az-a --data-dir {}", old.display(), data.display())).await?;
    cluster.use_up_arguments(&[]);
    cluster.up().await?;
    cluster.stop().await?;

    // The new cluster has adopted the account, which its settings do not name.
    let other = format!("up --data-dir {} --account 999999999999", data.display());
    prints(&cluster, &other, &["account is 111122223333"]).await?;
    cluster.use_up_arguments(&account);
    cluster.up().await?;
    prints(&cluster, "tail orders --from trim-horizon --no-follow", &["kept"]).await
}

#[cfg(target_os = "linux")]
#[test]
fn a_pid_file_on_a_full_disk_stops_nothing() -> anyhow::Result<()> {
    use tristream_cli::pid_file::{NAME, PidFile};
    let dir = tempfile::tempdir()?;
    std::os::unix::fs::symlink("/dev/full", dir.path().join(NAME))?;
    let written = PidFile::write(dir.path());
    dir.close()?;
    Ok(written.map(drop)?)
}
