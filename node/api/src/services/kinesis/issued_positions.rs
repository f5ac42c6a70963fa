//! Times and numbers that lie ahead of this node's clock, although the cluster gave them out.
//!
//! Another node's clock may be ahead of this one, and all clocks may have been set back since. So a
//! clock alone refuses nothing: a time is in the future only if the stream has reached none like
//! it. Invariant: whoever hands back a stamp or number of the stream is never told that it is of
//! the future. Must not know what the time is for.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tristream_proto::domain::{ReadFrom, Shard, ShardId, Timestamp};
use tristream_router as router;

use super::{Api, Error, Stream};

/// Shards that are asked at a time.
const AT_ONCE: usize = 16;

impl Api {
    /// Whether `time` lies ahead of this node's clock and of everything that the stream has given
    /// out. `near` is the shard that most likely knows. Only a time ahead of the clock costs more
    /// than a look at it.
    ///
    /// # Errors
    /// No shard has reached the time, and one could not say. The caller may try again.
    pub(super) async fn is_future(
        &self,
        stream: &Stream,
        near: ShardId,
        time: Timestamp,
    ) -> Result<bool, Error> {
        if time <= self.clock.now() || self.has_reached(stream, near, time).await? {
            return Ok(false);
        }
        // This node may not know the newest shards yet.
        let fresh = self.streams.fresh_view().await;
        let newer = stream.name.find_fresh(&fresh, |_| true)?;
        let newer = newer.ok_or_else(|| self.no_such_stream(&stream.name))?;
        if newer.map_version() != stream.map_version()
            && self.has_reached(&newer, near, time).await?
        {
            return Ok(false);
        }
        if !fresh.is_confirmed {
            let why = format!("cannot determine whether stream {} has a newer shard", stream.name);
            return Err(router::Error::Unavailable(why).into());
        }
        Ok(true)
    }

    async fn has_reached(
        &self,
        stream: &Stream,
        near: ShardId,
        time: Timestamp,
    ) -> Result<bool, Error> {
        // A shard is created after the last stamp of its parents, so closed shards need no
        // question.
        let created = stream.map.shards().iter().map(|shard| shard.creation_second).max();
        if time <= stream.created || time.seconds() <= created.unwrap_or_default() {
            return Ok(true);
        }
        let (first, others): (Vec<&Shard>, Vec<&Shard>) =
            stream.map.open().partition(|shard| shard.id == near);
        let mut unsure = None;
        for shards in [first, others] {
            let ask = |shard| self.has_stamp(shard, time).boxed();
            let asks: Vec<BoxFuture<'_, _>> = shards.into_iter().map(ask).collect();
            let mut answers = futures::stream::iter(asks).buffer_unordered(AT_ONCE);
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok(true) => return Ok(true),
                    Ok(false) => {}
                    Err(error) => unsure = Some(error),
                }
            }
        }
        unsure.map_or(Ok(false), Err)
    }

    /// Whether a record of the shard was stamped at `time` or later, expired ones included.
    async fn has_stamp(&self, shard: &Shard, time: Timestamp) -> Result<bool, Error> {
        // Finds a record that is as young, or brings this node's replica up to the shard's tip.
        let at = self.streams.seek(shard, ReadFrom::Time(time)).await?;
        let (page, _) = self.streams.read(shard, at, 1, 1).await?;
        Ok(page.newest_arrival.is_some_and(|newest| newest >= time))
    }
}
