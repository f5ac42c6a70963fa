//! A split or a merge that tempts a consumer to read a child before its parent.
//!
//! The children get records while one parent has a backlog that the consumer cannot read. Only
//! the merge restarts the consumer, which makes it list the shards. After the split it must find
//! the children by itself. A consumer without lines then gets empty pages of the parent, and its
//! last records together with its end.

use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;
use tristream_checker::history::Name;
use tristream_client::domain::ShardId;
use tristream_faults::Kind;

use super::provocations::{HITS_PAUSE, SOME};
use super::stage::{Stage, Stop};
use super::tally::Tally;
use crate::plan::fault::Action;
use crate::run::reshards;

/// How long a consumer is kept from the parent, once it has asked for it.
const BLOCK: Duration = Duration::from_secs(6);
/// A consumer that has turned to a child, and then ignores the parent for this long, has left it.
const RETURN_MAX: Duration = Duration::from_secs(10);

impl Stage<'_> {
    pub(super) async fn reshard(&mut self, action: Action) -> Result<(), Stop> {
        let cluster = self.run.cluster;
        cluster.wait_active(self.stream).await?;
        let open = cluster.open_shards(self.stream).await?;

        // The user's own stream may have one shard only.
        if action == Action::Merge && open.len() == 1 {
            Box::pin(self.reshard(Action::Split)).await?;
            return Box::pin(self.reshard(Action::Merge)).await;
        }

        let parent = self.choose_parent(&open, action).context("the stream has no open shard")?;
        self.hold_consumers().await?;
        let verb = if action == Action::Merge { "merging" } else { "splitting" };
        self.run.say(&format!("{verb} {parent}, which has a backlog"));
        reshards::close(cluster, self.stream, parent, action).await?;
        self.put_up_to(SOME).await?;
        if !self.has_consumer() {
            return Ok(());
        }

        let mut children = cluster.open_shards(self.stream).await?;
        children.retain(|shard| !open.contains(shard));
        self.producer.set_paused(true);
        self.faults.block(Kind::ExpiredIterator, parent).await?;
        self.set_consumers_paused(false);
        let mut polls = self.tempt(&children, BLOCK).await?;

        if action == Action::Merge && !self.consumers.is_empty() {
            for place in 0..self.consumers.len() {
                self.kill_and_start(place).await?;
            }
            polls = self.tempt(&children, BLOCK).await?;
        }

        if polls && self.imitates_aws() {
            self.faults.block(Kind::EmptyPage, parent).await?;
            self.tempt(&children, BLOCK / 3).await?;
            self.faults.inject(Kind::RecordsAtEnd, 1.0).await?;
        } else {
            self.faults.heal().await;
        }
        self.catch_up().await
    }

    /// Lets a consumer that has read a child too early finish the parent. It would otherwise also
    /// be blamed for skipping the records that it was about to process.
    pub(super) async fn wait_for_parents(&mut self) -> Result<(), Stop> {
        while let left @ 1.. = self.tally().overtaken() {
            self.producer.set_paused(true);
            let has_advanced = self.within(RETURN_MAX, |tally| tally.overtaken() != left).await?;
            if !has_advanced {
                break;
            }
        }
        self.producer.set_paused(false);
        Ok(())
    }

    /// The shard with the newest record. A merge prefers an upper one, because consumers forget
    /// the adjacent parent.
    fn choose_parent(&self, open: &[ShardId], action: Action) -> Option<ShardId> {
        let newest = |shard: &ShardId| self.tally().active_shards.get(&name(shard));
        let preference = |shard: &&ShardId| {
            let is_adjacent = action == Action::Merge && Some(*shard) != open.first();
            (newest(shard).is_some(), is_adjacent, newest(shard))
        };
        open.iter().max_by_key(preference).copied()
    }

    /// Gives the consumers the time to turn to the children. A subscriber, which no fault blocks,
    /// gets there through the parent. Returns whether they are still asking for the parent.
    async fn tempt(&mut self, children: &[ShardId], time: Duration) -> Result<bool, Stop> {
        self.run.progress.begin("keeping the consumer from a parent shard");
        let children = Vec::from_iter(children.iter().map(name));
        let has_turned = |tally: &Tally| children.iter().any(|child| tally.has_processed(*child));

        // After a kill, a consumer may first have to wait for its own leases to expire.
        let hits = self.faults.hits().await;
        let end = Instant::now() + self.arguments.patience;
        while self.faults.hits().await == hits && Instant::now() < end {
            if self.within(HITS_PAUSE, has_turned).await? {
                return Ok(false);
            }
        }
        let has_turned = self.within(time, has_turned).await?;
        Ok(!has_turned && self.faults.hits().await > hits)
    }
}

fn name(shard: &ShardId) -> Name {
    Name::of(&shard.to_string())
}
