//! Chooses a restore point in an archive. It writes nothing.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use tristream_archive::Archive;
use tristream_cli::when;
use tristream_proto::domain::Timestamp;
use tristream_proto::wire::RestorePoint;
use tristream_security::KeyCopy;
use tristream_state::metadata::{View, offline};

use super::retry::patiently;
use super::search::{Found, last_before};
use super::takeover::Takeover;

/// A restore point, and how it is used.
pub(crate) struct Point {
    pub(crate) archive: Archive,
    pub(crate) prefix: String,
    pub(crate) content: RestorePoint,
    /// Why newer points were passed over.
    pub(super) skipped: Vec<String>,
    pub(super) takeover: Takeover,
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
    /// The metadata as of this point.
    pub(crate) fn view(&self) -> anyhow::Result<Arc<View>> {
        offline::decode(self.content.metadata.clone()).context("cannot read the metadata")
    }

    /// The copies of storage keys that it holds.
    pub(crate) fn storage_keys(&self) -> anyhow::Result<Vec<KeyCopy>> {
        let copies = self.content.storage_keys.iter().map(|json| serde_json::from_str(json));
        copies.collect::<Result<_, _>>().context("cannot read the storage keys")
    }

    /// The newest point of `cluster` that began no later than `at`. By default, it searches the
    /// only cluster that was not adopted, and then those that it has adopted.
    pub(crate) async fn choose(
        archive: Archive,
        cluster: Option<String>,
        at: Option<Timestamp>,
    ) -> anyhow::Result<Point> {
        let first = match &cluster {
            Some(prefix) => prefix.clone(),
            None => only_cluster(&archive).await?,
        };
        let mut left = vec![first.clone()];
        let mut skipped = Vec::new();
        let mut notes = String::new();
        while let Some(prefix) = left.pop() {
            let found = search(&archive, &prefix, at).await?;
            skipped.extend(found.damaged);
            if let Some(content) = found.point {
                if cluster.is_none() || prefix == first {
                    let takeover = Takeover::default();
                    return Ok(Point { archive, prefix, content, skipped, takeover });
                }
                notes += &format!("; --cluster {prefix} has one");
                break;
            }
            let oldest = found.next_ms.map(|ms| when::show(Timestamp(ms)));
            notes.extend(oldest.map(|time| format!("; the oldest of {prefix} is of {time}")));
            if prefix == first
                && let Some(view) = newest_view(&archive, &prefix).await?
            {
                left.extend(lineage(&view).into_iter().filter(|it| *it != first));
            }
        }
        notes.extend(skipped.iter().map(|why| format!("; {why}")));
        bail!("the cluster {first} has no such restore point{notes}")
    }

    /// Prepares an adoption. It fails if another cluster owns the point, unless `discarded` names
    /// that cluster.
    pub(crate) async fn take_over(&mut self, discarded: &[String]) -> anyhow::Result<()> {
        let view = view_of(&self.content, &self.prefix)?;
        self.takeover = Takeover::plan(&self.archive, &view, discarded).await?;
        Ok(())
    }

    pub(crate) fn begun(&self) -> String {
        when::show(Timestamp(self.content.begun_ms))
    }
}

async fn search(archive: &Archive, prefix: &str, at: Option<Timestamp>) -> anyhow::Result<Found> {
    let names = &patiently(|| archive.points(prefix)).await?;
    let read = |at: usize| patiently(move || archive.point(prefix, &names[at]));
    Ok(last_before(at.map_or(u64::MAX, |at| at.0), names.len(), read).await?)
}

fn view_of(point: &RestorePoint, prefix: &str) -> anyhow::Result<Arc<View>> {
    offline::decode(point.metadata.clone())
        .with_context(|| format!("cannot read the metadata of the cluster {prefix}"))
}

/// The metadata in the newest intact point of a cluster.
pub(super) async fn newest_view(
    archive: &Archive,
    prefix: &str,
) -> anyhow::Result<Option<Arc<View>>> {
    search(archive, prefix, None).await?.point.map(|point| view_of(&point, prefix)).transpose()
}

/// The prefixes that a cluster has adopted, oldest first, and then its own.
pub(super) fn lineage(view: &View) -> Vec<String> {
    view.archive.as_ref().map(|state| state.succeeded(true).adopted).unwrap_or_default()
}

/// The cluster that has adopted `prefix`, the one that has adopted that cluster, and so on.
pub(super) async fn adopters(archive: &Archive, prefix: &str) -> anyhow::Result<Vec<String>> {
    let mut chain = Vec::<String>::new();
    loop {
        let last = chain.last().map_or(prefix, String::as_str);
        let Some(next) = patiently(|| archive.adopter(last)).await? else { return Ok(chain) };
        ensure!(!chain.contains(&next), "the object {last}/adopted is damaged: it forms a cycle");
        chain.push(next);
    }
}

/// The only cluster with points that no other one with points has adopted.
async fn only_cluster(archive: &Archive) -> anyhow::Result<String> {
    let names = patiently(|| archive.list("")).await?;
    ensure!(
        !names.iter().any(|it| it == "marker"),
        "this is the prefix of one cluster: name its parent, and add --cluster"
    );

    let mut all = Vec::new();
    let mut found = Vec::new();
    for prefix in names.into_iter().filter(|name| name != "lost+found") {
        let newest = patiently(|| archive.points(&prefix)).await?.pop();
        all.extend(newest.map(|newest| (prefix, newest)));
    }

    for (prefix, newest) in &all {
        let adopters = adopters(archive, prefix).await?;
        if !all.iter().any(|(other, _)| adopters.contains(other)) {
            found.push((prefix.clone(), newest));
        }
    }

    if found.len() > 1 {
        let mut list = String::new();
        for (prefix, newest) in found {
            let begun = patiently(|| archive.point(&prefix, newest))
                .await
                .map(|it| when::show(Timestamp(it.begun_ms)));
            list += &format!(
                "\n  --cluster {prefix} ({})",
                begun.unwrap_or_else(|error| error.to_string())
            );
        }
        bail!("it holds several clusters, so choose one:{list}");
    }

    Ok(found.pop().context("it holds no restore point")?.0)
}
