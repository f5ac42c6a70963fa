//! Creates a group, and resolves where it begins.
//!
//! Invariant: the positions of all shards are stored before the group exists, so no member ever
//! resolves "latest" or a time again. Later shards are read from their beginning. An interrupted
//! creation starts over. Must not know members.

use futures::{StreamExt, TryStreamExt, stream};
use tristream_proto::domain::{ReadFrom, Shard};
use tristream_router::Error;
use tristream_router::Reads;
use tristream_state::metadata::Stream;

use super::items::{Group, Key, Target};
use super::{steps, store};
use crate::tables::Tables;

/// The most groups in one account and region.
const GROUPS_MAX: usize = 1_000;
/// Shards whose positions are resolved at a time.
const SEEKS_MAX: usize = 32;

/// Replaces the `remains` of a deleted or incomplete group. Returns `false` if another node
/// interfered.
pub(super) async fn create(
    tables: &Tables,
    reads: &Reads,
    creating: &tokio::sync::Mutex<()>,
    key: &Key,
    remains: &Group,
    stream: &Stream,
    start: ReadFrom,
) -> Result<bool, Error> {
    if !clear(tables, key, remains).await? {
        return Ok(false);
    }
    let instance = tables.router.entropy().u64();
    {
        let _alone = creating.lock().await;
        store::run(tables, steps::create_table(key)).await?;
        if store::count(tables, key).await? >= GROUPS_MAX {
            return Err(Error::ChangeLimit(format!(
                "the account has {GROUPS_MAX} consumer groups in this region, the limit"
            )));
        }
        if !store::write(tables, vec![steps::begin(key, instance)]).await? {
            return Ok(false);
        }
    }
    let shards = if start == ReadFrom::TrimHorizon { &[] } else { stream.map.shards() };
    let seeks: Vec<_> = shards.iter().map(|shard| resolve(reads, shard, start)).collect();
    let targets: Vec<_> = stream::iter(seeks).buffered(SEEKS_MAX).try_collect().await?;
    let mut calls = key.seek(instance, &targets);
    calls.push(steps::complete(key, instance));
    store::write(tables, calls).await
}

/// Deletes the `remains` of a deleted or incomplete group. Returns `false` if another node
/// interfered: a deposed leader must not delete what its successor has completed meanwhile.
pub(super) async fn clear(tables: &Tables, key: &Key, remains: &Group) -> Result<bool, Error> {
    let mut calls = Vec::from_iter(remains.instance.map(|it| steps::abandon(key, it)));
    calls.extend(key.remove(None, remains.item_names()));
    store::write(tables, calls).await
}

async fn resolve<'a>(
    reads: &Reads,
    shard: &'a Shard,
    start: ReadFrom,
) -> Result<(&'a Shard, Target), Error> {
    let is_past = shard.closed_second.is_some_and(|closed| match start {
        ReadFrom::Time(time) => closed < time.seconds(),
        _ => true,
    });
    Ok((shard, if is_past { Target::Ended } else { Target::At(reads.seek(shard, start).await?) }))
}
