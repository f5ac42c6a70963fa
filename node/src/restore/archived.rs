//! Chooses a restore point in an archive, and verifies its objects. It writes nothing.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use tristream_archive::{Archive, Error, object};
use tristream_cli::backup::Progress;
use tristream_cli::{screen, when};
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_proto::wire::RestorePoint;

const OBJECTS_AT_ONCE: usize = 8;

/// A restore point, and how it is used.
pub(crate) struct Point {
    archive: Archive,
    pub(crate) prefix: String,
    pub(crate) content: RestorePoint,
    /// Why newer points were passed over.
    pub(super) skipped: Vec<String>,
}

/// Whether a directory holds the prefix of a cluster.
pub(crate) fn is_archive(dir: &Path) -> bool {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .any(|it| it.path().join("marker").is_file())
}

impl Point {
    /// The newest point of `cluster`, or of the only cluster that was not adopted, that began no later than `at`.
    pub(crate) async fn choose(
        archive: Archive,
        cluster: Option<String>,
        at: Option<Timestamp>,
        adopts: bool,
    ) -> anyhow::Result<Point> {
        let prefix = match cluster {
            Some(prefix) => prefix,
            None => only_cluster(&archive).await?,
        };
        if let Some(owner) = archive.adopter(&prefix).await?.filter(|_| adopts) {
            bail!("the cluster {owner} has adopted {prefix}: restore that one, or omit --adopt");
        }
        let (mut skipped, mut oldest) = (Vec::new(), None);
        for name in archive.points(&prefix).await?.iter().rev() {
            match archive.point(&prefix, name).await {
                Ok(content) if at.is_some_and(|at| at.0 < content.begun_ms) => {
                    oldest = Some(content.begun_ms)
                }
                Err(error @ Error::Damaged(..)) => skipped.push(error.to_string()),
                content => return Ok(Point { archive, prefix, content: content?, skipped }),
            }
        }
        skipped.extend(oldest.map(|ms| format!("the oldest is of {}", when::show(Timestamp(ms)))));
        bail!(
            "the cluster {prefix} has no such restore point{}",
            String::from_iter(skipped.iter().map(|it| format!("; {it}")))
        )
    }

    pub(crate) fn begun(&self) -> String {
        when::show(Timestamp(self.content.begun_ms))
    }

    /// Reads every object, and names those that are missing or damaged. Returns their number and size.
    pub(crate) async fn verify(&self) -> anyhow::Result<(usize, u64)> {
        let keys = || {
            self.content.shards.iter().flat_map(|cut| {
                let spans = cut.archived.iter().flat_map(|it| &it.spans);
                spans.flat_map(|span| {
                    (span.first..span.next)
                        .map(|it| object::key(&span.prefix, GroupId(cut.group), it))
                })
            })
        };
        let read = async |key: String| {
            let header = self.archive.header(&key).await?;
            for at in 0..header.blocks() {
                self.archive.block(&header, at).await?;
            }
            Ok(header.object_bytes())
        };
        self.skipped.iter().for_each(screen::say);
        let (count, mut bytes, mut bad) = (keys().count(), 0, self.skipped.len());
        let progress = Progress::new("objects", count);
        let mut results = futures::stream::iter(keys()).map(read).buffer_unordered(OBJECTS_AT_ONCE);
        while let Some(result) = results.next().await {
            match result {
                Ok(size) => {
                    bytes += size;
                    progress.add_bytes(size);
                }
                Err(error @ (Error::Missing(_) | Error::Damaged(..))) => {
                    screen::say(error.to_string());
                    bad += 1;
                }
                Err(error) => {
                    return Err(error).context("the check did not finish, so run it again");
                }
            }
            progress.finish_one();
        }
        ensure!(
            bad == 0,
            "objects are missing or damaged: {bad}. Put back the ones named above from a copy of the archive"
        );
        Ok((count, bytes))
    }
}

async fn only_cluster(archive: &Archive) -> anyhow::Result<String> {
    let (mut found, names) = (Vec::new(), archive.list("").await?);
    ensure!(
        !names.iter().any(|it| it == "marker"),
        "this is the prefix of one cluster: name its parent, and add --cluster"
    );
    for prefix in names.into_iter().filter(|name| name != "lost+found") {
        if let Some(newest) = archive.points(&prefix).await?.pop()
            && archive.adopter(&prefix).await?.is_none()
        {
            found.push((prefix, newest));
        }
    }
    if found.len() > 1 {
        let mut list = String::new();
        for (prefix, newest) in found {
            let begun =
                archive.point(&prefix, &newest).await.map(|it| when::show(Timestamp(it.begun_ms)));
            list += &format!(
                "\n  --cluster {prefix} ({})",
                begun.unwrap_or_else(|error| error.to_string())
            );
        }
        bail!("it holds several clusters, so choose one:{list}");
    }
    Ok(found.pop().context("it holds no restore point")?.0)
}
