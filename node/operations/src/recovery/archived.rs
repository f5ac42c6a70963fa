//! Treats the archive as one more survivor, because it may have records that no surviving replica
//! has.

use std::sync::Arc;

use tristream_archive::Archive;
use tristream_archive::points::{self, State};
use tristream_proto::wire::ArchivedShard;
use tristream_state::shard::salvage::Archived;

use super::plan::Survey;

/// Adds to `survey` the shards for which the archive is ahead of the best replica, and the objects
/// that the archive still keeps.
pub(super) async fn add(archive: Option<&Archive>, survey: &mut Survey) -> anyhow::Result<()> {
    let Some(archive) = archive else {
        anyhow::ensure!(survey.view.archive.is_none(), "this node was started without --archive");
        return Ok(());
    };

    let cluster = &survey.members.cluster;
    // The surviving metadata may precede the choice of the prefix. The marker is enough, because
    // uploads may still arrive.
    let mut state: State = survey.view.archive.as_deref().cloned().unwrap_or_default();
    let is_first = state.former.as_ref().is_none_or(|former| !former.starts_with(cluster));
    if state.prefix.is_none() && is_first && !archive.list(cluster).await?.is_empty() {
        state.prefix = Some(cluster.clone());
        state.url = archive.settings().url.clone();
        Arc::make_mut(&mut survey.view).archive = Some(Arc::new(state.clone()));
    }

    let Some(prefix) = state.writable() else { return Ok(()) };
    // An older point loses nothing, because the objects that follow it are replayed.
    let point = match archive.newest_intact_point(prefix).await? {
        Some(point) => point,
        // Only a restore point tells which objects a shard has under former prefixes.
        None if state.former.is_some() => return Ok(()),
        None => Default::default(),
    };

    for stream in survey.view.clone().streams.values() {
        for shard in stream.map.shards() {
            let cut = points::shard(&point, shard.group);
            let is_deleted = shard.group.0 < point.next_group
                && point.groups.binary_search(&shard.group.0).is_err();
            let nothing = ArchivedShard { kept_from: u64::MAX, ..Default::default() };
            let kept =
                if is_deleted { Some(nothing) } else { cut.and_then(|it| it.archived.clone()) };
            survey.kept.extend(kept.map(|kept| (shard.group, kept)));

            if is_deleted || !survey.has_lost_majority(shard.group) {
                continue;
            }
            let found =
                Archived::read(archive, prefix, shard, cut, stream.settings.data_keys.newest())
                    .await?;
            let is_ahead = |found: &Archived| {
                let last = found.last();
                survey.best(shard.group).is_none_or(|(_, best, _)| {
                    best.last < Some((last.term, last.node, last.index))
                        || best.usable < Some(last.index)
                })
            };
            if let Some(found) = found.filter(is_ahead) {
                survey.archived.insert(shard.group, found);
            }
        }
    }
    Ok(())
}
