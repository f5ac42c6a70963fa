//! The lease tables in backups and in surviving directories.

use bytes::Bytes;
use tristream_cluster_tests::in_process::load::put;
use tristream_cluster_tests::leases::{self, call, read, renewal};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn no_checkpoint_in_a_backup_lies_beyond_its_records() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let (client, address, dir) = (patient(&old)?, old.kinesis(0).to_owned(), tempfile::tempdir()?);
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
    ensure!(report["tables_incomplete"] == "they were still being moved to this node", "{report}");
    Ok(())
}
