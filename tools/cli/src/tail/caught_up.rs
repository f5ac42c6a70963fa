//! Decides when `tristream tail --group --no-follow` is done.
//!
//! Invariant: only stored checkpoints count, whichever member has stored them.

use std::time::Duration;

use tristream_client::{Client, Error, Gap, Start};
use tristream_proto::domain::{SequenceNumber, ShardId, StreamName};
use tristream_proto::wire::{GroupSelector, ShardLag};

use super::{Args, StopAt};

const PERIOD: Duration = Duration::from_millis(250);

/// The shards that a group has yet to process.
pub(super) struct Backlog {
    client: Client,
    stream: StreamName,
    group: GroupSelector,
    rest: StopAt,
    /// Records after a checkpoint that have expired.
    gaps: Vec<Gap>,
}

impl Backlog {
    /// The records that are stored now. It fails at once if the caller may not see the group's
    /// checkpoints.
    pub(super) async fn find(client: &Client, args: &Args, name: &str) -> Result<Backlog, Error> {
        let rest = StopAt::find(client, args).await?;
        let stream = client.describe_stream(&args.stream).await?.name.clone();
        let group =
            GroupSelector { name: name.into(), stream: stream.to_string(), kind: "native".into() };
        client.group_lag(&group).await?;
        Ok(Backlog { client: client.clone(), stream, group, rest, gaps: Vec::new() })
    }

    /// Returns when the group has committed them, with the gaps that it has met instead.
    pub(super) async fn committed(mut self) -> Result<Vec<Gap>, Error> {
        loop {
            let group = self.client.group_lag(&self.group).await?.pop().unwrap_or_default();
            // Shards that have expired meanwhile are not listed.
            let mut is_done = !group.shards.is_empty();
            for row in group.shards.iter().filter(|row| row.state != "finished") {
                let shard = ShardId::from(row.shard_index);
                match self.rest.open.get(&shard).copied() {
                    Some(tip) if self.has_reached(row, tip).await? => {
                        _ = self.rest.open.remove(&shard)
                    }
                    tip => is_done &= tip.is_none() && !self.rest.closed.contains(&shard),
                }
            }
            if is_done {
                return Ok(self.gaps);
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn has_reached(&mut self, row: &ShardLag, tip: SequenceNumber) -> Result<bool, Error> {
        let next =
            row.checkpoint.parse().ok().map(SequenceNumber::position_after).unwrap_or_default();
        if next.counter() >= tip.counter {
            return Ok(true);
        }
        if row.lag_ms.is_some_and(|lag| lag > 0) {
            return Ok(false);
        }
        // The tip may lie beyond the last record, and the lag may come from a replica that is
        // behind.
        let start = Start::At(SequenceNumber::of_place(tip.shard, tip.creation_second, next));
        let mut events = self.client.subscribe(&self.stream, tip.shard, start).await?;
        while let Some(event) = events.next().await? {
            // A group that has no checkpoint yet has lost nothing.
            if let Some(gap) = events.take_gap().filter(|_| next.counter() > 0) {
                if !self.gaps.contains(&gap) {
                    self.gaps.push(gap);
                }
                // The holder of the shard has yet to commit the gap.
                return Ok(false);
            }

            if let Some(first) = event.records.first() {
                return Ok(first.sequence_number.counter >= tip.counter);
            }
            if event.next.is_some_and(|next| next.counter >= tip.counter) {
                return Ok(true);
            }
            if event.stale {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
