//! Deletes old restore points, and then the objects that no remaining point needs.
//!
//! Invariants: it deletes only under the cluster's own and adopted prefixes, and only keys of the
//! forms that it writes. A prefix that a recovery has left may hold records that the cluster has
//! lost, so it stays whole until the operator releases it.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt};
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::RestorePoint;

use crate::object::{self, OBJECTS_PER_DIRECTORY};
use crate::points::{self, State, running_ms};
use crate::{Archive, Error, Result};

const DELETES_AT_ONCE: usize = 16;

/// For each prefix and group, the number below which earlier sweeps have deleted. It only saves
/// listings.
pub type Swept = BTreeMap<(String, u64), u64>;

/// The number of the first object of a group under a prefix that `point` or a later one may need.
fn needed_from(point: &RestorePoint, prefix: &str, is_own: bool, group: u64) -> u64 {
    let Some(cut) = points::shard(point, GroupId(group)) else {
        let is_deleted =
            point.groups.binary_search(&group).is_err() && (group < point.next_group || !is_own);
        return if is_deleted { u64::MAX } else { 0 };
    };
    match cut.archived.iter().flat_map(|it| &it.spans).find(|span| span.prefix == prefix) {
        Some(span) => span.first,
        None if is_own => 0,
        None => u64::MAX,
    }
}

/// The number after the last object of a group under a prefix that `point` lists.
fn listed_until(point: &RestorePoint, prefix: &str, group: u64) -> Option<u64> {
    let spans = &points::shard(point, GroupId(group))?.archived.as_ref()?.spans;
    spans.iter().filter(|span| span.prefix == prefix).map(|span| span.next).max()
}

/// The ID of the cluster in a prefix. A recovery keeps it, and appends eight digits.
fn cluster_of(prefix: &str) -> &str {
    prefix.rsplit_once('-').filter(|(_, suffix)| suffix.len() == 8).map_or(prefix, |(id, _)| id)
}

impl Archive {
    /// The adopted prefixes under which nothing may be deleted, oldest first. The last one was left
    /// by a recovery, and lacks the object `released`. Its points may need the objects of all
    /// earlier ones.
    #[boxed]
    pub async fn unreleased(&self, state: &State) -> Result<Vec<String>> {
        for (at, former) in state.adopted.iter().enumerate().rev() {
            let mut later = state.adopted[at + 1..].iter().chain(&state.prefix);
            if later.any(|it| cluster_of(it) == cluster_of(former)) {
                match self.read(&format!("{former}/released"), None).await {
                    Err(Error::Missing(_)) => return Ok(state.adopted[..=at].to_vec()),
                    found => drop(found?),
                }
            }
        }
        Ok(Vec::new())
    }

    /// Does nothing unless the cluster has a point, and still owns its prefix.
    #[boxed]
    pub async fn sweep(&self, state: &State, swept: &mut Swept) -> Result<()> {
        let (Some(prefix), Some(now)) = (state.writable(), running_ms(&state.newest)) else {
            return Ok(());
        };
        let Ok(names) = self.own_points(prefix, state).await? else { return Ok(()) };
        let newest = self.point(prefix, &state.newest).await?;

        let mut owned = Vec::new();
        let mut refusal = Ok(());
        for former in state.adopted.iter().rev() {
            let owner = self.adopt(former, prefix).await?.unwrap_or_default();
            if owner != prefix && !owned.contains(&&owner) {
                refusal = Err(Error::Refused(format!(
                    "the cluster {owner} has adopted {former} first, and may delete records that this cluster needs"
                )));
                break;
            }
            owned.push(former);
        }

        let unreleased = self.unreleased(state).await?;
        owned.retain(|former| !unreleased.contains(former));

        // The point at which the history begins stays, so one within the history is complete
        // however late it arrives.
        let limit = now.checked_sub(self.settings().history.as_millis() as u64);
        let before = &names[..names.partition_point(|name| running_ms(name) <= limit)];
        let Some((oldest, old)) = before.split_last() else { return refusal };
        self.delete_all(old.iter().map(|name| points::key(prefix, name)).collect()).await?;
        for former in &owned {
            let names = self.points(former).await?;
            self.delete_all(names.iter().map(|name| points::key(former, name)).collect()).await?;
        }

        let oldest = if planted!(DeleteByNewestManifest) { &state.newest } else { oldest };
        let oldest = self.point(prefix, oldest).await?;
        for within in Vec::from_iter(owned.iter().map(|it| it.as_str()).chain([prefix])) {
            for group in self.numbers(within).await? {
                let needed = |point| needed_from(point, within, within == prefix, group);
                let first = needed(&oldest).min(needed(&newest));
                let place = (within.to_owned(), group);
                // A span under another cluster's prefix never grows, so the objects after it were
                // not restored.
                if cluster_of(within) != cluster_of(prefix)
                    && !swept.contains_key(&place)
                    && let Some(next) = listed_until(&oldest, within, group)
                {
                    self.delete_objects(within, group, next..u64::MAX).await?;
                }

                let done = swept.entry(place).or_default();
                if *done < first || first == u64::MAX {
                    self.delete_objects(within, group, 0..first).await?;
                    *done = first;
                }
            }
        }

        swept.retain(|_, done| *done < u64::MAX);
        refusal
    }

    async fn delete_objects(&self, prefix: &str, group: u64, range: Range<u64>) -> Result<()> {
        let dirs = range.start / OBJECTS_PER_DIRECTORY..=range.end / OBJECTS_PER_DIRECTORY;
        for dir in self.numbers(&format!("{prefix}/{group}")).await? {
            if dirs.contains(&dir) {
                let numbers = self.numbers(&format!("{prefix}/{group}/{dir}")).await?.into_iter();
                let keys = numbers
                    .filter(|it| range.contains(it))
                    .map(|it| object::key(prefix, GroupId(group), it))
                    .collect();
                self.delete_all(keys).await?;
            }
        }
        Ok(())
    }

    async fn numbers(&self, dir: &str) -> Result<Vec<u64>> {
        Ok(self.list(dir).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    async fn delete_all(&self, keys: Vec<String>) -> Result<()> {
        let delete = |key: String| async move { self.delete(&key).await };
        futures::stream::iter(keys).map(Ok).try_for_each_concurrent(DELETES_AT_ONCE, delete).await
    }
}
