//! Begins the splits and merges that bring a stream to its *goal*, the target of an
//! `UpdateShardCount`, and clears the goal once it is reached.

use tristream_state::metadata::rescale_plan::Step;
use tristream_state::metadata::{Command, Outcome, Stream};

use super::calls::Calls;
use super::driver::Stuck;

/// Proposes these splits and merges.
pub(super) async fn begin<C: Calls>(
    calls: &C,
    stream: &Stream,
    steps: &[Step],
) -> Result<(), Stuck> {
    let name = stream.name.clone();
    let incarnation = stream.incarnation;
    for step in steps {
        let name = name.clone();
        let now = calls.now();
        let while_updating = true;
        let command = match *step {
            Step::Split { shard, at } => {
                Command::SplitShard { name, incarnation, shard, at, now, while_updating }
            }
            Step::Merge { shard, adjacent } => {
                Command::MergeShards { name, incarnation, shard, adjacent, now, while_updating }
            }
        };
        propose(calls, "begin", &command).await?;
    }
    Ok(())
}

/// Proposes that the goal is reached, which makes the stream ACTIVE.
pub(super) async fn reach<C: Calls>(calls: &C, stream: &Stream) -> Result<(), Stuck> {
    let name = stream.name.clone();
    let incarnation = stream.incarnation;
    propose(calls, "reach the goal", &Command::ReachGoal { name, incarnation }).await?;
    calls.reach("reshard.goal_reached").await;
    tracing::info!(stream = %stream.name, shards = stream.map.open().count(), "target shard count reached");
    Ok(())
}

/// Proposes `command` and expects `Done`; `step` names it in errors. Any other outcome means that
/// the command was built from an outdated view, and the driver then decides again from a newer one.
pub(super) async fn propose<C: Calls>(
    calls: &C,
    step: &'static str,
    command: &Command,
) -> Result<(), Stuck> {
    match calls.propose(command).await {
        Ok(Outcome::Done) => Ok(()),
        Ok(outcome) => Err(Stuck::new(step, format!("{outcome:?}"))),
        Err(error) => Err(Stuck::new(step, error)),
    }
}
