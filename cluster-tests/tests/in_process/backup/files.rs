//! The files of a backup: what a run adds and removes, interruptions, and damage.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use tristream_cluster_tests::clusters::in_process::load::put;

use super::*;

async fn put_megabytes(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    let client = patient(cluster)?;
    for _ in 0..count {
        put(&client, "bulk", "key", Bytes::from(vec![b'x'; 1_000_000])).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_later_run_adds_only_new_entries_and_an_interrupted_one_does_no_harm()
-> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 2).await?;
    cluster.create_stream("bulk", 1).await?;
    let dir = cluster.directory().join("backup");
    let mut attempts = fill(&cluster, "first", 16).await?;
    put_megabytes(&cluster, 2).await?;
    let first = succeeds(backup(&cluster, 0, &dir)).await?;
    ensure!(first["added_bytes"] == first["bytes"] && first["bytes"].as_u64() > Some(2_000_000));
    let mut kept = files_in(&dir)?;
    kept.retain(|path, _| path.extension().is_some_and(|it| it == "entries"));

    put_megabytes(&cluster, 1).await?;
    let second = succeeds(backup(&cluster, 1, &dir)).await?;
    let added = second["added_bytes"].as_u64().context("no added_bytes")?;
    ensure!((1_000_000..1_050_000).contains(&added), "{second}");
    let now = files_in(&dir)?;
    ensure!(kept.len() == 3 && kept.iter().all(|(path, file)| now.get(path) == Some(file)));

    put_megabytes(&cluster, 40).await?;
    let mut running = backup(&cluster, 0, &dir).kill_on_drop(true).spawn()?;
    while fs::read_dir(&dir)?.count() < now.len() + 2 && running.try_wait()?.is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    running.kill().await?;
    ensure!(succeeds(verify(&dir)).await?["bytes"].as_u64() >= second["bytes"].as_u64());

    patient(&cluster)?.delete_stream(&"bulk".parse()?).await?;
    attempts.extend(fill(&cluster, "second", 16).await?);
    fs::write(dir.join("notes.txt"), "not part of the backup")?;
    let keeping = succeeds(backup(&cluster, 2, &dir)).await?;
    ensure!(keeping["kept"][0]["streams"][0] == "bulk", "{keeping}");

    // Without its manifest, the earlier backup no longer stays for the deleted stream.
    let mut manifests = files_in(&dir)?.into_keys();
    let earlier = manifests.find(|path| path.to_string_lossy().contains("manifest-"));
    fs::remove_file(earlier.context("no manifest")?)?;
    let last = succeeds(backup(&cluster, 2, &dir)).await?;
    // Beside the data files, there are the manifest, the lock and the notes.
    let files = files_in(&dir)?.len() as u64;
    ensure!(last["bytes"].as_u64() < Some(1_000_000) && last["files"] == files - 3, "{last}");
    let (new, _) = start_from(&dir, 0).await?;
    ensure!(patient(&new)?.list_streams().await?.len() == 1);
    continues(&new, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_unfinished_backup_is_refused_with_the_name_of_the_file() -> anyhow::Result<()>
{
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 1).await?;
    let attempts = fill(&cluster, "first", 16).await?;
    let dir = cluster.directory().join("backup");
    let mut new = Cluster::prepare(Storage::Real, |_| {})?;
    succeeds(backup(&cluster, 0, &dir)).await?;
    let mut paths: Vec<PathBuf> = files_in(&dir)?.into_keys().collect();
    paths.retain(|path| !path.ends_with("backup.lock"));
    ensure!(paths.len() == 3, "the metadata, the entries and the manifest: {paths:?}");
    for path in &paths {
        let intact = fs::read(path)?;
        let name = path.to_str().context("not UTF-8")?;
        let mut flipped = intact.clone();
        flipped[intact.len() - 2] ^= 1;
        let cut = intact[..intact.len() / 2].to_vec();
        let longer = [&intact[..], b"\n"].concat();
        for damaged in [Some(flipped), Some(cut), Some(longer), Some(Vec::new()), None] {
            damaged.map_or_else(|| fs::remove_file(path), |content| fs::write(path, content))?;
            is_refused(verify(&dir), name).await?;
            is_refused(restore(&dir, &new.data_dir(0), 0), name).await?;
        }
        fs::write(path, intact)?;
    }
    let refusal = format!("{:#}", new.run(0).await.err().context("a node runs on it")?);
    ensure!(refusal.contains("run `tristream restore` again"), "{refusal}");

    // The next run replaces a file that was deleted, and the restore can be repeated.
    fs::remove_file(&paths[1])?;
    succeeds(backup(&cluster, 0, &dir)).await?;
    succeeds(restore(&dir, &new.data_dir(0), 0)).await?;
    is_refused(restore(&dir, &new.data_dir(0), 0), "already holds a node's data").await?;
    is_refused(restore(&dir, &dir.join("inner"), 0), "lies within the source").await?;
    is_refused(backup(&cluster, 0, &new.data_dir(0)), "holds other files").await?;
    for seat in 0..3 {
        new.run(seat).await?;
    }
    continues(&new, &attempts).await
}
