//! The lease tables in backups and in surviving directories.

use bytes::Bytes;
use tokio::time::timeout;
use tristream_client::domain::Retry;
use tristream_client::{Batch, Commit, Error, Member};
use tristream_cluster_tests::clients::leases::{self, call, read, renewal};
use tristream_cluster_tests::clusters::in_process::load::put;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn no_checkpoint_in_a_backup_lies_beyond_its_records() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let client = patient(&old)?;
    let address = old.kinesis(0).to_owned();
    let dir = tempfile::tempdir()?;
    leases::create(&address).await?;
    call(&address, "UpdateItem", renewal("idle", 0, "kept")).await?;
    // A consumer that checkpoints each record as soon as it exists.
    let counter = std::cell::Cell::new(0);
    let consume = async || {
        let number = put(&client, STREAM, "key", Bytes::new()).await?;
        call(&address, "UpdateItem", renewal("busy", counter.get(), &number.to_string())).await?;
        counter.set(counter.get() + 1);
        anyhow::Ok(())
    };
    consume().await?;
    let consuming = async {
        loop {
            consume().await?;
        }
    };
    tokio::select! {
        done = succeeds(backup(&old, 1, dir.path())) => drop(done?),
        failed = consuming => return failed,
    }
    succeeds(verify(dir.path())).await?;
    // Without a third node, every write needs the disk of the survivor.
    old.stop(2).await?;
    call(&address, "UpdateItem", renewal("idle", 1, "later")).await?;
    old.crash(0).await?;
    old.crash(1).await?;

    for (source, idle) in [(dir.path(), (1, "kept")), (&old.data_dir(0), (2, "later"))] {
        let (mut new, report) = start_from(source, 1).await?;
        ensure!(report["tables_incomplete"].is_null(), "{report}");
        let last = report["shards"][0]["last_sequence_number"].as_str().context("no record")?;
        let (_, checkpoint) = read(new.kinesis(0), "busy").await?.context("no lease")?;
        // Sequence numbers of one shard have the same length.
        ensure!(*checkpoint <= *last, "the checkpoint {checkpoint} lies beyond {last}");
        for seat in [0, 2] {
            new.wait_whole(seat).await?;
        }
        new.crash(1).await?;
        ensure!(read(new.kinesis(2), "idle").await? == Some((idle.0, idle.1.to_owned())));
        call(new.kinesis(0), "UpdateItem", renewal("idle", idle.0, "restored")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_directory_that_was_still_receiving_the_tables_says_so() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    leases::create(old.kinesis(0)).await?;
    old.wipe(2).await?;
    old.stops().arm("move.learner_added");
    old.run(2).await?;
    // The metadata group moves first, and then the tables.
    old.stops().held().await?;
    old.stops().arm("move.learner_added");
    old.stops().held().await?;
    old.wait_ready(&[2]).await?;
    ensure!(read(old.kinesis(2), "shard").await?.is_none(), "a learner forwards reads");
    old.crash(2).await?;
    let new = tempfile::tempdir()?;
    let report = succeeds(restore(&old.data_dir(2), new.path(), 2)).await?;
    ensure!(
        report["tables_incomplete"] == "this node held no complete replica of them",
        "{report}"
    );
    Ok(())
}

async fn next(member: &mut Member) -> anyhow::Result<Result<Batch, Error>> {
    let batch = async {
        loop {
            match member.next().await {
                Err(error) if error.retry() != Retry::Never => {}
                outcome => return outcome,
            }
        }
    };
    timeout(PATIENCE, batch).await.context("neither a batch nor a final error")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_continues_after_a_restore_and_its_old_member_is_told() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    let dir = tempfile::tempdir()?;
    cluster.create_stream(STREAM, 1).await?;
    let client = patient(&cluster)?;
    let mut old = client.group(&stream(), "mail").await?;
    put(&client, STREAM, "key", "done".into()).await?;
    while next(&mut old).await??.commit().await? != Commit::Done {}
    put(&client, STREAM, "key", "begun".into()).await?;
    let begun = next(&mut old).await??;
    succeeds(backup(&cluster, 0, dir.path())).await?;

    for seat in 0..3 {
        cluster.wipe(seat).await?;
    }
    succeeds(restore(dir.path(), &cluster.data_dir(0), 0)).await?;
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    let told = loop {
        if let Err(error) = next(&mut old).await? {
            break error.to_string();
        }
    };
    ensure!(told.contains("restored from a backup"), "{told}");
    drop(old);

    let client = patient(&cluster)?;
    put(&client, STREAM, "key", "later".into()).await?;
    let mut new = client.group(&stream(), "mail").await?;
    for data in ["begun", "later"] {
        loop {
            let batch = next(&mut new).await??;
            ensure!(batch.records.iter().map(|it| &it.data).eq([data]), "{:?}", batch.records);
            ensure!((batch.id == begun.id) == (data == "begun"));
            if batch.commit().await? == Commit::Done {
                break;
            }
        }
    }
    Ok(())
}
