//! Sends each step of a split or merge to the leader of the shard, on this node or one hop away.
//!
//! Invariant: a repeated step has no effect, so every failure, also an unknown outcome, is followed
//! by another attempt until the deadline. Must not know the order of the steps.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::domain::{GroupId, Shard};
use tristream_proto::wire;
use tristream_router::Route;
use tristream_router::forward::{
    Forward, bounded, leader_deadline_ms, refused_repeatable, repeatable,
};
use tristream_router::{AttemptError, Repeat, Turn};
use tristream_router::{Error, Router};
use tristream_state::shard::{
    AppendError, Inheritance, Inherited, Sealed, WindowPart, inherit_request,
};

/// Deadline of one attempt. A node that is silent for longer may have lost the leadership, so
/// another one is asked.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);

/// Takes the steps of reshards. Clones are handles.
#[derive(Clone)]
pub struct Steps {
    /// Reaches the leaders of shards.
    pub router: Router,
}

impl Steps {
    /// Reads the part of the dedupe window of `shard` that comes from log entries after `after`.
    /// Changes nothing.
    #[boxed]
    pub(super) async fn copy_window(
        &self,
        shard: &Shard,
        after: u64,
        deadline: Duration,
    ) -> Result<WindowPart, Error> {
        let group = shard.group;
        let attempt = |route, left| -> BoxFuture<'_, Result<WindowPart, AttemptError>> {
            Box::pin(async move {
                match route {
                    Route::Here => {
                        Ok(timeout(left, self.copy_window_here(group, after)).await.map_err(
                            |_| AttemptError::retry("timed out copying the deduplication window"),
                        )??)
                    }
                    Route::There(node) => {
                        let ask = wire::CopyWindowRequest { group: group.0, after };
                        let answer = copy_window_at(self.router.forward(), node, ask, left).await?;
                        Ok(part(answer.part)?)
                    }
                }
            })
        };
        self.step(shard, deadline, attempt).await
    }

    /// Seals `shard`. Also returns the part of its dedupe window from entries after `after`. After
    /// an error the shard may be sealed or not.
    #[boxed]
    pub(super) async fn seal(
        &self,
        shard: &Shard,
        after: u64,
        deadline: Duration,
    ) -> Result<(Sealed, WindowPart), Error> {
        let group = shard.group;
        let attempt = |route, left| -> BoxFuture<'_, Result<(Sealed, WindowPart), AttemptError>> {
            Box::pin(async move {
                match route {
                    Route::Here => Ok(self.seal_here(group, after, left).await?),
                    Route::There(node) => {
                        let ask = wire::SealShardRequest { group: group.0, after, deadline_ms: 0 };
                        let answer = seal_at(self.router.forward(), node, ask, left).await?;
                        Ok((Sealed::from(&answer), part(answer.part)?))
                    }
                }
            })
        };
        self.step(shard, deadline, attempt).await
    }

    /// Gives `shard` what its parents hand over. After an error the shard may have taken a part of
    /// it.
    #[boxed]
    pub(super) async fn inherit(
        &self,
        shard: &Shard,
        inheritance: Inheritance,
        deadline: Duration,
    ) -> Result<Inherited, Error> {
        let group = shard.group;
        let inheritance = &inheritance;
        let attempt = |route, left| -> BoxFuture<'_, Result<Inherited, AttemptError>> {
            Box::pin(async move {
                match route {
                    Route::Here => Ok(self.inherit_here(group, inheritance.clone(), left).await?),
                    Route::There(node) => {
                        let ask = inherit_request(group, inheritance.clone());
                        let answer = inherit_at(self.router.forward(), node, ask, left).await?;
                        Ok(Inherited::from(answer))
                    }
                }
            })
        };
        self.step(shard, deadline, attempt).await
    }

    /// `copy_window` when this node leads the group.
    #[boxed]
    pub async fn copy_window_here(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<WindowPart, AppendError> {
        self.open_here(group)?.window(after).await
    }

    /// `seal` when this node leads the group.
    #[boxed]
    pub async fn seal_here(
        &self,
        group: GroupId,
        after: u64,
        deadline: Duration,
    ) -> Result<(Sealed, WindowPart), AppendError> {
        self.open_here(group)?.seal(after, deadline).await
    }

    /// `inherit` when this node leads the group.
    #[boxed]
    pub async fn inherit_here(
        &self,
        group: GroupId,
        inheritance: Inheritance,
        deadline: Duration,
    ) -> Result<Inherited, AppendError> {
        self.open_here(group)?.inherit(inheritance, deadline).await
    }

    fn open_here(&self, group: GroupId) -> Result<tristream_state::shard::Handle, AppendError> {
        let closed = || AppendError::Unavailable(format!("group {group} is not open here"));
        self.router.local_shard(group).ok_or_else(closed)
    }

    async fn step<'a, T: 'a>(
        &'a self,
        shard: &Shard,
        deadline: Duration,
        attempt: impl Fn(Route, Duration) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        let until = Instant::now() + deadline;
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'a, Result<T, AttemptError>> {
            let tried = attempt(route, left.min(self.router.with_round_trips(ATTEMPT_TIME)));
            Box::pin(async move { tried.await.map_err(as_retry) })
        };
        self.router.at_leader(shard.group, &shard.replicas, until, Repeat::Freely, attempt).await
    }
}

/// Turns every error into one that permits another attempt, because a repeated step has no effect.
fn as_retry(miss: AttemptError) -> AttemptError {
    match miss {
        AttemptError::Final(error) => AttemptError::retry(error.to_string()),
        other => other,
    }
}

fn part(part: Option<wire::WindowPart>) -> Result<WindowPart, AttemptError> {
    part.map(WindowPart::from).ok_or_else(|| AttemptError::retry("the response is incomplete"))
}

/// Reads a part of a shard's deduplication window, its memory of recent puts. Changes nothing.
async fn copy_window_at(
    forward: &Forward,
    node: NodeId,
    ask: wire::CopyWindowRequest,
    left: Duration,
) -> Result<wire::CopyWindowResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    let answer =
        repeatable(forward.zone(node), client.copy_window(bounded(ask, left)), left).await?;
    refused_repeatable(answer.refusal.as_ref())?;
    Ok(answer)
}

/// Seals a shard. A second seal has no effect, so it may be repeated after any failure.
async fn seal_at(
    forward: &Forward,
    node: NodeId,
    mut ask: wire::SealShardRequest,
    left: Duration,
) -> Result<wire::SealShardResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    ask.deadline_ms = leader_deadline_ms(left);
    let answer =
        repeatable(forward.zone(node), client.seal_shard(bounded(ask, left)), left).await?;
    refused_repeatable(answer.refusal.as_ref())?;
    Ok(answer)
}

/// Sends a child shard the deduplication windows of its parents, or the request to open. This
/// is idempotent, so it may be retried after any failure.
async fn inherit_at(
    forward: &Forward,
    node: NodeId,
    mut ask: wire::InheritRequest,
    left: Duration,
) -> Result<wire::InheritResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    ask.deadline_ms = leader_deadline_ms(left);
    let answer = repeatable(forward.zone(node), client.inherit(bounded(ask, left)), left).await?;
    refused_repeatable(answer.refusal.as_ref())?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_may_be_tried_again() {
        let why = || "why".to_owned();
        for error in [
            AppendError::NotLeader { leader: None },
            AppendError::Throttled { waiting_bytes: 1 },
            AppendError::Unavailable(why()),
            AppendError::Sealed,
            AppendError::Invalid(why()),
            AppendError::Unknown(why()),
        ] {
            let miss = as_retry(error.clone().into());
            assert!(!matches!(miss, AttemptError::Final(_)), "{error:?}");
        }
        let leader = Some(tristream_proto::domain::NodeId(3));
        let hint = as_retry(AppendError::NotLeader { leader }.into());
        assert!(matches!(hint, AttemptError::Retry { leader: to, .. } if to == leader), "{hint:?}");
    }
}
