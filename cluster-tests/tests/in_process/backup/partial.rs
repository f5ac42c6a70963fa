//! Backups of clusters in which groups have lost their majority.

use std::time::Duration;

use serde_json::json;
use tokio::time::{sleep, timeout};
use tristream_client::domain::{SequenceNumber, ShardId};
use tristream_client::{Commit, GroupOptions, Start};
use tristream_cluster_tests::clients::leases;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;

use super::*;
use tristream_cluster_tests::clients::leases::put_lease;

/// The gaps that a failing command names.
async fn gaps(mut command: Command) -> anyhow::Result<BTreeMap<String, String>> {
    let output = command::output(&mut command, PATIENCE).await?;
    let summary: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(output.status.code() == Some(1) && summary["complete"] == false, "{output:?}");
    Ok(serde_json::from_value(summary["gaps"].clone())?)
}

async fn start_from_partial(source: &Path) -> anyhow::Result<(Cluster, Value)> {
    let mut cluster = Cluster::prepare(Storage::Real, |_| {})?;
    let mut command = restore(source, &cluster.data_dir(0), 0);
    command.arg("--partial");
    let report = succeeds(command).await?;
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    Ok((cluster, report))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_lone_node_gives_a_partial_backup_beside_the_complete_one() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Simulated).await?;
    old.create_stream(STREAM, 1).await?;
    leases::create(old.kinesis(0)).await?;
    let [dir, fresh, restored] = ["backup", "fresh", "restored"].map(|it| old.directory().join(it));
    let mut attempts = fill(&old, "first", 16).await?;
    succeeds(backup(&old, 0, &dir)).await?;
    let complete = files_in(&dir)?;
    attempts.extend(fill(&old, "second", 16).await?);
    put_lease(old.kinesis(0), "new", "kept", "").await?;
    // These reads make the survivor apply everything.
    leases::read(old.kinesis(0), "new").await?;
    read_everywhere(&old).await?;
    old.crash(1).await?;
    old.crash(2).await?;

    let (named, _) = tokio::try_join!(gaps(backup(&old, 0, &dir)), gaps(backup(&old, 0, &fresh)))?;
    ensure!(
        named.keys().eq(["lease tables", "metadata", "orders/shardId-000000000000"]),
        "{named:?}"
    );
    ensure!(named["lease tables"].contains("az-b and az-c do not respond"), "{named:?}");
    ensure!(gaps(verify(&dir)).await? == named);
    let now = files_in(&dir)?;
    ensure!(complete.iter().all(|(path, file)| now.get(path) == Some(file)));
    // Earlier releases take a file with such a name for a complete backup.
    ensure!(!dir.join("manifest-000002").exists() && !fresh.join("manifest-000001").exists());
    is_refused(restore(&fresh, &restored, 0), "add --partial").await?;
    let report = succeeds(restore(&dir, &restored, 0)).await?;
    ensure!(shards_with(&report, "incomplete").is_empty(), "{report}");
    ensure!(report["warnings"].to_string().contains("a newer partial one"), "{report}");

    let (new, report) = start_from_partial(&dir).await?;
    ensure!(
        shards_with(&report, "incomplete").len() == 1 && report["tables_incomplete"].is_string(),
        "{report}"
    );
    ensure!(report["warnings"].to_string().contains("metadata is INCOMPLETE"), "{report}");
    ensure!(leases::read(new.kinesis(0), "new").await?.is_some());
    continues(&new, &attempts).await?;

    old.run(1).await?;
    old.wait_ready(&[0, 1]).await?;
    let last = succeeds(backup(&old, 0, &dir)).await?;
    ensure!(last["files"] == files_in(&dir)?.len() - 2, "the partial backup is left over");
    succeeds(verify(&dir)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn healthy_shards_are_saved_and_no_checkpoint_passes_a_lost_one() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Simulated).await?;
    old.create_stream(STREAM, 6).await?;
    leases::create(old.kinesis(0)).await?;
    for _ in 0..3 {
        old.add().await?;
    }
    let client = patient(&old)?;
    let dir = old.directory().join("backup");
    let is_settled = async || {
        sleep(Duration::from_millis(200)).await;
        let status = client.cluster_status().await?;
        let is_even = status.nodes.len() == 6 && status.nodes.iter().all(|it| it.replicas >= 3);
        Ok((is_even && status.moves.is_none()).then_some(()))
    };
    admin::wait("the replicas have moved", PATIENCE, is_settled).await?;
    let view = admin::view(old.kinesis(0)).await?;
    let tables = &view.tables.as_ref().context("no tables")?.members;
    let shards = || view.groups.iter().filter_map(|it| Some((it.shard.clone()?, &it.members)));
    let (name, lost) = shards()
        .find(|(_, nodes)| !nodes.iter().all(|it| tables.contains(it)))
        .context("all shards are beside the tables")?;
    let shard = ShardId::parse_lenient(&name).context("no shard id")?;
    let put_there = async || {
        for key in 0..1_000 {
            let number = put(&client, STREAM, &key.to_string(), "data".into()).await?;
            if number.shard == shard {
                return Ok(number);
            }
        }
        anyhow::bail!("no key belongs to {shard}")
    };
    // Reads up to the batch that ends with `last`, and commits that if `is_done`.
    let consume = async |group, last: SequenceNumber, is_done: bool| {
        let mut options = GroupOptions::default();
        options.start = Start::TrimHorizon;
        options.batch_records_max = 1;
        let mut member = client.group_with(&stream(), group, options).await?;
        loop {
            let batch = timeout(PATIENCE, member.next()).await??;
            let is_last = batch.records[0].sequence_number == last;
            let is_settled = (is_last && !is_done) || batch.commit().await? == Commit::Done;
            if is_last && is_settled {
                return anyhow::Ok(());
            }
        }
    };
    let saved = put_there().await?;
    consume("within", saved, true).await?;
    succeeds(backup(&old, 0, &dir)).await?;
    let after = put_there().await?;
    consume("ahead", after, true).await?;
    consume("busy", after, false).await?;
    put_lease(old.kinesis(0), &name, &after.to_string(), "worker").await?;
    fill(&old, "more", 32).await?;
    let before = read_whole(old.kinesis(0), STREAM).await?;
    let is_lost = |seat: &usize| {
        view.nodes.iter().any(|it| it.kinesis == old.kinesis(*seat) && lost.contains(&it.id))
    };
    let (dead, alive): (Vec<_>, Vec<_>) = (0..6).partition(is_lost);
    for seat in &alive {
        leases::read(old.kinesis(*seat), &name).await?;
    }
    for seat in dead {
        old.crash(seat).await?;
    }

    let named = gaps(backup(&old, alive[0], &dir)).await?;
    ensure!(named[&format!("{STREAM}/{name}")].contains("only an earlier state"), "{named:?}");
    let (new, report) = start_from_partial(&dir).await?;
    let stuck =
        shards().filter(|(_, nodes)| nodes.iter().filter(|it| lost.contains(it)).count() > 1);
    let stuck: BTreeSet<String> = stuck.map(|(name, _)| name).collect();
    ensure!(stuck.len() < 6 && shards_with(&report, "incomplete") == stuck, "{stuck:?}: {report}");
    let restored = read_whole(new.kinesis(0), STREAM).await?;
    for record in before.records.iter().filter(|it| !stuck.contains(&it.shard)) {
        ensure!(restored.records.contains(record), "{record:?} is missing");
    }
    let rewound = json!(["ahead on orders", "busy on orders", "leases on orders"]);
    ensure!(report["rewound_groups"] == rewound, "{report}");
    let (_, lease) = leases::read(new.kinesis(0), &name).await?.context("no lease")?;
    let mut checkpoints = vec![lease.as_str()];
    let groups =
        leases::call(new.kinesis(0), "Scan", json!({ "TableName": "tristream.groups" })).await?;
    for item in
        groups["Items"].as_array().into_iter().flatten().filter(|it| it["item"]["S"] == name)
    {
        checkpoints.extend(item["upto"]["S"].as_str().or(item["position"]["S"].as_str()));
    }
    let is_at_end = |text: &&str| {
        text.parse::<SequenceNumber>().is_ok_and(|it| it.position_after() == saved.position_after())
    };
    ensure!(checkpoints.len() == 4 && checkpoints.iter().all(is_at_end), "{lease}: {groups}");
    Ok(())
}
