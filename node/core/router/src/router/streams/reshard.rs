//! Sends each step of a split or merge to the leader of the shard, on this node or one hop away.
//!
//! Invariant: a repeated step has no effect, so every failure, also an unknown outcome, is followed
//! by another attempt until the deadline. Must not know the order of the steps.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, Shard};
use tristream_proto::wire;
use tristream_state::shard::{
    AppendError, Inheritance, Inherited, Sealed, WindowPart, inherit_request,
};

use crate::router::routing::leader_search::Route;
use crate::router::routing::retry::{AttemptError, Repeat, Turn};
use crate::router::{Error, Router};

/// Deadline of one attempt. A node that is silent for longer may have lost the leadership, so
/// another one is asked.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);

impl Router {
    /// Reads the part of the dedupe window of `shard` that comes from log entries after `after`.
    /// Changes nothing.
    #[boxed]
    pub async fn copy_window(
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
                        let answer = self.inner.forward.copy_window(node, ask, left).await?;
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
    pub async fn seal(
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
                        let answer = self.inner.forward.seal_shard(node, ask, left).await?;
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
    pub async fn inherit(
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
                        let answer = self.inner.forward.inherit(node, ask, left).await?;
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
        self.local_shard(group).ok_or_else(closed)
    }

    async fn step<'a, T: 'a>(
        &'a self,
        shard: &Shard,
        deadline: Duration,
        attempt: impl Fn(Route, Duration) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        let until = Instant::now() + deadline;
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'a, Result<T, AttemptError>> {
            let tried = attempt(route, left.min(self.with_round_trips(ATTEMPT_TIME)));
            Box::pin(async move { tried.await.map_err(repeatable) })
        };
        self.at_leader(shard.group, &shard.replicas, until, Repeat::Freely, attempt).await
    }
}

/// Turns every error into one that permits another attempt, because a repeated step has no effect.
fn repeatable(miss: AttemptError) -> AttemptError {
    match miss {
        AttemptError::Final(error) => AttemptError::retry(error.to_string()),
        other => other,
    }
}

fn part(part: Option<wire::WindowPart>) -> Result<WindowPart, AttemptError> {
    part.map(WindowPart::from).ok_or_else(|| AttemptError::retry("the response is incomplete"))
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
            let miss = repeatable(error.clone().into());
            assert!(!matches!(miss, AttemptError::Final(_)), "{error:?}");
        }
        let leader = Some(tristream_proto::domain::NodeId(3));
        let hint = repeatable(AppendError::NotLeader { leader }.into());
        assert!(matches!(hint, AttemptError::Retry { leader: to, .. } if to == leader), "{hint:?}");
    }
}
