//! Decides when the shards of this node upload, evict and release objects, and wakes closed ones
//! for that.
//!
//! Invariants: a shard has one step under way at a time, and shards take turns. The wall clock only
//! decides how long archived records also stay on the nodes, so a wrong one loses nothing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until, timeout};
use tristream_archive::archived_end;
use tristream_base::tasks::pause_between_passes;
use tristream_control::retention::{is_dormant, led_here};
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_state::metadata::StreamStatus;
use tristream_state::shard::Handle;

use super::{Keeper, TICK};

const AT_ONCE: usize = 16;
/// The number of evictions per shard within the local retention period. Each adds an entry to the
/// shard's log.
const EVICTIONS_PER_PERIOD: u32 = 16;
const WAKE_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Step {
    Upload,
    Evict(Timestamp),
    Release,
}

/// What the loop remembers of a shard.
#[derive(Default)]
struct Memory {
    is_busy: bool,
    /// A restore point waits for this entry.
    wanted: Option<u64>,
    evicted: Option<Instant>,
    released: Option<Instant>,
    /// When the last step failed, and why.
    failure: Option<(Instant, String)>,
}

impl Keeper {
    /// The replicas on this node.
    pub(super) fn shards(&self) -> Vec<Handle> {
        let view = self.router.view();
        let streams =
            view.streams.values().filter(|stream| stream.status != StreamStatus::Deleting);
        let shards = streams.flat_map(|stream| stream.map.shards());
        shards.filter_map(|shard| self.router.local_shard(shard.group)).collect()
    }

    pub(super) async fn upload(self: Arc<Self>) {
        let mut memory = BTreeMap::<GroupId, Memory>::new();
        let mut queue = VecDeque::new();
        let mut running = FuturesUnordered::new();
        let mut next_pass = Instant::now();
        let this = &*self;

        loop {
            while running.len() < AT_ONCE
                && let Some(group) = queue.pop_front()
            {
                let known = memory.entry(group).or_default();
                let shard = self.router.local_shard(group);
                let step = shard.and_then(|shard| self.due(&shard, known));
                known.is_busy = step.is_some();
                running
                    .extend(step.map(|step| async move { (group, this.take(group, step).await) }));
            }

            let groups: Vec<GroupId> = tokio::select! {
                biased;
                () = sleep_until(next_pass) => {
                    let groups = Vec::from_iter(self.shards().iter().map(|it| it.shard().group));
                    next_pass = self.tasks.next_tick(pause_between_passes(TICK, groups.len()));
                    memory.retain(|group, known| known.is_busy || self.router.local_shard(*group).is_some());
                    let failure = memory.values().find_map(|known| known.failure.clone());
                    self.report("archive records", failure.map(|(_, why)| why));
                    groups
                }
                wanted = self.archive.wanted() => {
                    for (group, index) in &wanted {
                        memory.entry(*group).or_default().wanted = Some(*index);
                    }
                    wanted.into_keys().collect()
                }
                Some((group, result)) = running.next() => {
                    let known = memory.entry(group).or_default();
                    let failure = |error| (Instant::now(), format!("group {group}: {error:#}"));
                    known.is_busy = false;
                    let has_worked = matches!(result, Ok(true));
                    known.failure = result.err().map(failure);
                    Vec::from_iter(has_worked.then_some(group))
                }
            };

            let was_idle = |group: &GroupId| {
                !std::mem::replace(&mut memory.entry(*group).or_default().is_busy, true)
            };
            queue.extend(groups.into_iter().filter(was_idle));
        }
    }

    /// The step that this node should take for a shard now.
    fn due(&self, shard: &Handle, memory: &mut Memory) -> Option<Step> {
        let settings = self.archive.settings();
        let has_passed =
            |since: Option<Instant>, time| since.is_none_or(|since| since.elapsed() >= time);
        let may_lead = shard.leadership().ready_here || shard.is_retired();
        if may_lead && !has_passed(memory.failure.as_ref().map(|it| it.0), settings.patience()) {
            return None;
        }
        let failure = memory.failure.take();
        let is_writable = self.router.view().archive.as_ref()?.writable().is_some();
        if !is_writable || !may_lead {
            return None;
        }

        let archived = shard.archived();
        let retained = shard.retained();
        let waiting = shard.unarchived();
        let is_sealed = retained.sealed.is_some();
        let end = archived_end(&archived);
        let has_evictable = end.checked_sub(1) > shard.dispensable();
        let is_short = (has_evictable || !waiting.is_empty()) && self.is_short_of_space(shard);
        let old = Timestamp(self.router.now().0.saturating_sub(settings.local.as_millis() as u64));
        let evicts = if is_sealed && waiting.is_empty() {
            retained.newest.is_some_and(|(_, arrival)| arrival < old)
                && has_passed(memory.evicted, TICK)
        } else {
            has_passed(memory.evicted, TICK.max(settings.local / EVICTIONS_PER_PERIOD))
        };
        let enough_bytes = settings.object_bytes as u64 / if is_short { 16 } else { 1 };
        let step = if has_evictable && (is_short || evicts) {
            memory.evicted = Some(Instant::now());
            Step::Evict(if is_short { Timestamp(u64::MAX) } else { old })
        } else if archived.kept_from < shard.kept_from().min(end)
            && has_passed(memory.released, settings.patience() * 4)
        {
            memory.released = Some(Instant::now());
            Step::Release
        } else if !waiting.is_empty()
            && (is_sealed
                || memory.wanted >= Some(waiting.start)
                || shard.unarchived_bytes() >= enough_bytes)
        {
            Step::Upload
        } else {
            return None;
        };
        memory.failure = failure;
        Some(step)
    }

    /// Whether the disk of one of the shard's replicas is nearly full, or will be soon.
    fn is_short_of_space(&self, shard: &Handle) -> bool {
        self.room.is_short()
            || self.room.short_peers().iter().any(|node| shard.status().members.contains(node))
    }

    /// Returns `false` if the step is left to another node.
    async fn take(&self, group: GroupId, step: Step) -> anyhow::Result<bool> {
        let state = self.router.view().archive.clone().unwrap_or_default();
        let may_lead = |shard: Handle| shard.leadership().ready_here || is_dormant(&shard);
        let Some(prefix) = state.writable() else { return Ok(false) };
        if !self.router.local_shard(group).is_some_and(may_lead) {
            return Ok(false);
        }

        // Check the archive first, so that no shard is woken and no record is compressed during an
        // outage.
        self.archive.confirm(prefix).await?;
        let woken =
            timeout(WAKE_TIME, led_here(&self.router, group)).await.context("it has no leader")?;
        let Some(shard) = woken else { return Ok(false) };
        let _awake = shard.keep_awake();
        match step {
            Step::Upload => shard.upload(&self.archive, prefix, state.former.as_deref()).await?,
            Step::Evict(time) => shard.evict(&self.archive, prefix, time).await?,
            Step::Release => shard.release_expired(&self.archive).await?,
        }
        Ok(true)
    }
}
