//! What a restore with `--adopt` takes over. If other clusters have adopted the point's prefix, it
//! adopts theirs too.
//!
//! Invariants: a cluster that still owns its prefix is discarded only if the operator has named it.
//! In the list of adopted prefixes, each one precedes its adopter and all that were restored from
//! it, on which the sweep relies.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use tristream_archive::Archive;
use tristream_proto::domain::StreamName;
use tristream_state::metadata::View;

use super::archived::{adopters, lineage, newest_view};

/// The clusters that the new one replaces, beside those that its restore point knows.
#[derive(Default)]
pub(super) struct Takeover {
    /// Their prefixes, oldest first.
    pub(super) discarded: Vec<String>,
    pub(super) used: BTreeMap<StreamName, Used>,
}

/// What discarded clusters have given out in a stream. New shards begin beyond it, even if the
/// clock is behind.
#[derive(Clone, Copy, Default)]
pub(super) struct Used {
    pub(super) next_shard: u32,
    pub(super) creation_second: u64,
}

impl Takeover {
    /// Plans the adoption by a cluster that is restored from `view`. `named` are the values of
    /// `--discard`.
    pub(super) async fn plan(
        archive: &Archive,
        view: &View,
        named: &[String],
    ) -> anyhow::Result<Takeover> {
        let mut all = lineage(view);
        let known = all.len();
        let mut at = 0;
        while let Some(prefix) = all.get(at).cloned() {
            at += 1;
            let chain = adopters(archive, &prefix).await?;
            let Some(owner) = chain.last().filter(|owner| !all.contains(owner)) else { continue };
            ensure!(
                named.contains(owner),
                "the cluster {owner} has adopted {prefix}. To replace it, stop it for good and add --discard {owner}, \
                 which gives up the records that only it has. To leave it alone, omit --adopt"
            );

            // The newest adopter with a point knows the order, and the prefixes that are not on
            // this chain.
            let mut earlier = Vec::new();
            for adopter in chain.iter().rev() {
                if let Some(view) = newest_view(archive, adopter).await? {
                    earlier = lineage(&view);
                    break;
                }
            }
            for prefix in earlier.into_iter().chain(chain) {
                if !all.contains(&prefix) {
                    all.push(prefix);
                }
            }
        }

        if let Some(other) = named.iter().find(|it| !all.contains(it)) {
            bail!("the cluster {other} has not adopted this restore point: omit --discard {other}");
        }

        let mut takeover = Takeover { discarded: all.split_off(known), used: BTreeMap::new() };
        for prefix in &takeover.discarded {
            let Some(view) = newest_view(archive, prefix).await? else { continue };
            for (name, stream) in &view.streams {
                let used = takeover.used.entry(name.clone()).or_default();
                used.next_shard = used.next_shard.max(stream.free_index());
                let seconds = stream.all_shards().map(|shard| shard.creation_second);
                used.creation_second = seconds.fold(used.creation_second, u64::max);
            }
        }
        Ok(takeover)
    }
}
