//! UpdateShardCount: splits and merges bring the stream to a number of shards
//! (docs/reference/kinesis-api.md, "Changing shards").
//!
//! The metadata group checks AWS's limits (half, double, changes in 24 hours, shards of the
//! account): only there can no other change come between the check and this one. AWS looks at the
//! account first, so the operation does that already before it proposes the change.

use tristream_router as router;
use tristream_state::metadata::{DoneCall, View, is_full, rescale_plan};

use super::address::Address;
use super::control::Changeable;
use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Name, Reply};

/// Begins to bring a stream to another number of shards; it is UPDATING until that is done.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let target = input.integer("TargetShardCount")?;
    let scaling = input.text("ScalingType")?;
    let mut checks = Checks::new();
    checks.required("scalingType", &scaling);
    checks.one_of("scalingType", scaling.as_deref(), &["UNIFORM_SCALING"]);
    address.check(&mut checks);
    checks.required("targetShardCount", &target);
    checks.integer("targetShardCount", target, 1, i64::MAX);
    checks.finish()?;

    let name = address.resolve(api)?;
    let found = Changeable::find(api, &name).await?;
    let stream = &found.stream;
    let open = stream.map.open().count();
    // The checks above allow 1 to 2^31 - 1.
    let target = target.and_then(|target| u32::try_from(target).ok()).unwrap_or(u32::MAX);
    let refusal = |all, limit| too_many(api, open, target, all, limit);
    let all = found.view.shards_held();
    let more = (target as usize).saturating_sub(open);
    if more > 0 && all.saturating_add(more) > found.view.shards_max() {
        return Err(refusal(all, found.view.shards_max()));
    }

    let is_too_far = !rescale_plan::is_between_half_and_double(open, target as usize);
    match api.streams.update_shard_count(stream, target, CONTROL_DEADLINE).await {
        Ok(()) => {}
        Err(router::Error::ShardLimit { open: all, limit }) => return Err(refusal(all, limit)),
        // SDKs would retry a LimitExceededException, which cannot help.
        Err(router::Error::ChangeLimit(why)) if is_too_far && !is_full(&why) => {
            return Err(Error::InvalidArgument(why));
        }
        Err(error) => return Err(api.refused(&name, error).await),
    }
    Ok(output(api, &name, open, target.into()))
}

/// The output that the first attempt of a call has got.
pub(super) fn repeat(
    api: &Api,
    mut input: Members,
    _: &View,
    done: &DoneCall,
) -> Result<Reply, Error> {
    let name = Address::take(&mut input)?.resolve(api)?;
    let target = input.integer("TargetShardCount")?.unwrap_or_default();
    Ok(output(api, &name, done.open_shards, target))
}

fn output(api: &Api, name: &Name, open: usize, target: i64) -> Reply {
    Members::new()
        .with("StreamName", name)
        .with("CurrentShardCount", open)
        .with("TargetShardCount", target)
        .with("StreamARN", api.arn(name))
        .into()
}

/// Why a stream with `open` shards does not get `target`: the account has `all` and may have
/// `limit`.
fn too_many(api: &Api, open: usize, target: u32, all: usize, limit: usize) -> Error {
    if target as usize > limit {
        return Error::LimitExceeded(format!(
            "Target shard count or number of open shards cannot be greater than {limit}. Current \
             open shard count: {open}, Target shard count: {target}"
        ));
    }
    let more = target.saturating_sub(u32::try_from(open).unwrap_or(u32::MAX));
    api.shard_limit(all, limit, more)
}
