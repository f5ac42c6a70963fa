//! The steps of a split or merge: copy the dedupe windows, seal the parents, open the children,
//! publish the map.
//!
//! A shard's *dedupe window* is its memory of recent puts, which detects retries. Invariants: a
//! repeated step has no effect, so every attempt starts at the first step. A child opens only once
//! all its parents are sealed and it knows where their logs end. The map is published only when
//! every child is open.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tristream_base::metrics::Metrics;
use tristream_base::planted;
use tristream_proto::domain::{Shard, ShardId, Timestamp};
use tristream_state::metadata::{Command, Reshard, Stream};
use tristream_state::shard::{Inheritance, Inherited, Opening, Sealed, WindowPart};

use super::calls::Calls;
use super::child_opening::{missing, opening, reached};
use super::driver::Stuck;
use super::rescale::propose;

/// The pause between checks whether the children's groups have leaders. A check sends no message.
const CHECK_PAUSE: Duration = Duration::from_millis(5);
/// How long an attempt waits for the children's groups. It then fails, so that other reshards can
/// run.
const OPEN_TIME: Duration = Duration::from_secs(5);
/// The most parts of a dedupe window that are copied before the seal. This is reached only if the
/// window grows faster than it is copied. The parent is then sealed anyway, and the rest is copied
/// afterwards.
const COPIES_MAX: usize = 256;
/// The longest wait for the clock to reach a parent's creation second, which is at most a second
/// ahead unless the clock was set back. The parent is then sealed anyway, with a closing time in
/// the future, which is harmless.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(2);

/// The steps, as logs and metrics name them.
const OPEN: &str = "open";
const COPY: &str = "copy";
const SEAL: &str = "seal";
const INHERIT: &str = "inherit";
const PUBLISH: &str = "publish";

/// Whether the attempt failed at or after the seal step, so that the parents may already be sealed.
pub(super) fn is_behind_seal(stuck: &Stuck) -> bool {
    [SEAL, INHERIT, PUBLISH].contains(&stuck.step)
}

/// Carries out a reshard of `stream`. If `handovers` is given, waits for one of its permits before
/// copying the dedupe windows.
pub async fn run<C: Calls>(
    calls: &C,
    metrics: &Metrics,
    stream: &Stream,
    reshard: ShardId,
    handovers: Option<&Semaphore>,
) -> Result<(), Stuck> {
    let mismatch = || Stuck::new(OPEN, format!("{reshard} does not match the current metadata"));
    let found = stream.reshards.iter().find(|one| one.id() == reshard).ok_or_else(mismatch)?;
    let parents: Option<Vec<&Shard>> = found.parents.iter().map(|id| stream.map.get(*id)).collect();
    let parents = parents.filter(|parents| !parents.is_empty()).ok_or_else(mismatch)?;

    Saga { calls, metrics, stream, reshard: found, parents }.run(handovers).await
}

struct Saga<'a, C> {
    calls: &'a C,
    metrics: &'a Metrics,
    stream: &'a Stream,
    reshard: &'a Reshard,
    parents: Vec<&'a Shard>,
}

/// A parent after its seal.
struct SealedParent {
    id: ShardId,
    /// Where and when its log ended.
    sealed: Sealed,
    /// The part of its dedupe window that was not copied before the seal.
    rest: WindowPart,
}

/// Proof that every child is open, with the creation second that the children share. `publish`
/// requires it.
struct Opened {
    creation_second: u64,
}

impl<C: Calls> Saga<'_, C> {
    async fn run(&self, handovers: Option<&Semaphore>) -> Result<(), Stuck> {
        self.calls.reach("reshard.begun").await;

        // Step 1, open: wait for the children's groups. They accept entries, but no records yet.
        let begun = Instant::now();
        self.wait_for_children().await?;
        let open = self.took(OPEN, begun);
        self.calls.reach("reshard.children_open").await;

        // Wait for the clock and for a permit before the copy, so that little of the window is left
        // to copy after the seals.
        self.wait_for_clock().await;
        let _permit = match handovers {
            Some(handovers) => handovers.acquire().await.ok(),
            None => None,
        };

        // Step 2, copy: send most of the dedupe windows while the parents still accept puts.
        let begun = Instant::now();
        let copied = try_join_all(self.parents.iter().map(|parent| self.copy(parent))).await?;
        let copy = self.took(COPY, begun);
        self.calls.reach("reshard.window_copied").await;

        // Step 3, seal: end the parents. From here until the publication, puts have to wait.
        let pause_begun = Instant::now();
        let seals = self.parents.iter().zip(copied).map(|(parent, after)| self.seal(parent, after));
        let sealed_parents = try_join_all(seals).await?;
        let ends: Vec<_> = sealed_parents.iter().map(|parent| (parent.id, parent.sealed)).collect();
        let rest = sealed_parents.into_iter().map(|parent| parent.rest).collect();
        let seal = self.took(SEAL, pause_begun);
        self.calls.reach("reshard.sealed").await;

        if planted!(PublishBeforeOpen) {
            self.publish(Opened { creation_second: opening(&ends).creation_second }).await?;
            self.calls.reach("reshard.published").await;
        }

        // Step 4, inherit: send the rest of the windows, which opens the children for records.
        let begun = Instant::now();
        let opened = self.open_children(rest, &opening(&ends)).await?;
        let inherit = self.took(INHERIT, begun);
        self.calls.reach("reshard.opened").await;

        // Step 5, publish: change the shard map, so that puts are routed to the children.
        let begun = Instant::now();
        let creation_second = opened.creation_second;
        self.publish(opened).await?;
        let publish = self.took(PUBLISH, begun);
        let pause = pause_begun.elapsed();
        self.metrics.observe_reshard(pause);
        self.calls.reach("reshard.published").await;

        tracing::info!(
            stream = %self.stream.name,
            parents = ids(self.parents.iter().copied()),
            children = ids(self.reshard.children.iter()),
            creation_second,
            open_ms = millis(open),
            copy_ms = millis(copy),
            seal_ms = millis(seal),
            inherit_ms = millis(inherit),
            publish_ms = millis(publish),
            pause_ms = millis(pause),
            "reshard published"
        );
        Ok(())
    }

    /// Records and returns the duration of a step.
    fn took(&self, step: &'static str, begun: Instant) -> Duration {
        let took = begun.elapsed();
        self.metrics.observe_reshard_step(step, took);
        took
    }

    /// Waits until the group of every child has a leader that accepts entries.
    async fn wait_for_children(&self) -> Result<(), Stuck> {
        let until = Instant::now() + OPEN_TIME;
        let children = &self.reshard.children;
        while let Some(child) = children.iter().find(|child| !self.calls.takes_entries(child.group))
        {
            if Instant::now() >= until {
                return Err(Stuck::new(OPEN, format!("group {} has no leader", child.group)));
            }
            self.calls.sleep(CHECK_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until the clock has reached the parents' creation second. Otherwise repeated splits
    /// would push the creation seconds further and further ahead of the clock.
    async fn wait_for_clock(&self) {
        let second = self.parents.iter().map(|parent| parent.creation_second).max();
        let created = Timestamp(second.unwrap_or_default().saturating_mul(1000));
        self.calls.sleep(created.since(self.calls.now()).min(CLOCK_WAIT_MAX)).await;
    }

    /// Copies the parent's dedupe window to every child. Returns the entry up to which all children
    /// have it.
    async fn copy(&self, parent: &Shard) -> Result<u64, Stuck> {
        let mut after = 0;
        for _ in 0..COPIES_MAX {
            let part = self.window(COPY, parent, after).await?;
            let sends = self.reshard.children.iter().map(|child| {
                self.inherit(COPY, child, Inheritance { parts: vec![part.clone()], opening: None })
            });
            let responses = try_join_all(sends).await?;

            // A child that an earlier attempt has opened already has the whole window.
            let received = responses
                .iter()
                .map(|child| if child.opened { part.upto } else { reached(child, parent.id) });
            let all_have = received.min().unwrap_or(part.upto);

            let is_complete = all_have >= part.upto && !part.more;
            if is_complete {
                return Ok(all_have);
            }
            if all_have <= after {
                let why = format!("{} makes no progress after {after}", parent.id);
                return Err(Stuck::new(COPY, why));
            }
            after = all_have;
        }
        Ok(after)
    }

    /// Seals a parent whose dedupe window the children have up to the entry `after`.
    async fn seal(&self, parent: &Shard, after: u64) -> Result<SealedParent, Stuck> {
        if planted!(SplitWithoutSeal) {
            // Planted bug: reports the end of the window as the seal, and never seals.
            let rest = self.window(SEAL, parent, after).await?;
            let now = self.calls.now();
            let closed_second = now.seconds().max(parent.creation_second);
            let sealed = Sealed { closed_second, last_arrival: now, end: rest.upto };
            return Ok(SealedParent { id: parent.id, sealed, rest });
        }

        let sealed = self.calls.seal(parent, after).await;
        let (sealed, rest) = sealed.map_err(|error| Stuck::new(SEAL, error))?;
        Ok(SealedParent { id: parent.id, sealed, rest })
    }

    /// Opens all children at the same time.
    async fn open_children(
        &self,
        rest: Vec<WindowPart>,
        opening: &Opening,
    ) -> Result<Opened, Stuck> {
        let open = |child| self.open(child, rest.clone(), opening);
        try_join_all(self.reshard.children.iter().map(open)).await?;
        Ok(Opened { creation_second: opening.creation_second })
    }

    /// Opens a child with the rest of the windows. If the child reports a gap, copies that part and
    /// tries again.
    async fn open(
        &self,
        child: &Shard,
        mut parts: Vec<WindowPart>,
        opening: &Opening,
    ) -> Result<(), Stuck> {
        let mut previous_gaps = vec![];
        loop {
            let inheritance = Inheritance { parts, opening: Some(opening.clone()) };
            let response = self.inherit(INHERIT, child, inheritance).await?;
            if response.opened {
                return Ok(());
            }

            // Another round helps only if the child lacks something, and the last one got further.
            let gaps = missing(&response, &opening.parents);
            let is_stuck = gaps.is_empty() || gaps == previous_gaps;
            if is_stuck {
                return Err(Stuck::new(
                    INHERIT,
                    format!("{} stays closed: {response:?}", child.id),
                ));
            }

            let windows = self.parents.iter().filter_map(|parent| {
                let &(_, after) = gaps.iter().find(|(id, _)| *id == parent.id)?;
                Some(self.window(INHERIT, parent, after))
            });
            parts = try_join_all(windows).await?;
            previous_gaps = gaps;
        }
    }

    /// Replaces the parents by the children in the shard map.
    async fn publish(&self, opened: Opened) -> Result<(), Stuck> {
        let command = Command::FinishReshard {
            name: self.stream.name.clone(),
            incarnation: self.stream.incarnation,
            reshard: self.reshard.id(),
            creation_second: opened.creation_second,
        };
        propose(self.calls, PUBLISH, &command).await
    }

    async fn window(
        &self,
        step: &'static str,
        parent: &Shard,
        after: u64,
    ) -> Result<WindowPart, Stuck> {
        self.calls.copy_window(parent, after).await.map_err(|error| Stuck::new(step, error))
    }

    async fn inherit(
        &self,
        step: &'static str,
        child: &Shard,
        inheritance: Inheritance,
    ) -> Result<Inherited, Stuck> {
        let inherited = self.calls.inherit(child, inheritance).await;
        inherited.map_err(|error| Stuck::new(step, error))
    }
}

/// The ids of shards, separated by spaces.
fn ids<'a>(shards: impl Iterator<Item = &'a Shard>) -> String {
    shards.map(|shard| shard.id.to_string()).collect::<Vec<_>>().join(" ")
}

/// Milliseconds, rounded to one decimal.
fn millis(took: Duration) -> f64 {
    (took.as_secs_f64() * 10_000.0).round() / 10.0
}
