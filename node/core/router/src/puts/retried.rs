//! A put that its client is retrying. An earlier attempt may already have been stored, through any
//! node.
//!
//! Invariant: the put is reported as having had no effect only if a leader has refused it after
//! checking for duplicates, and a quorum has then confirmed that leader. Must not know how a client
//! counts its attempts.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tristream_base::entropy::Entropy;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId, Record, Shard};
use tristream_state::metadata::{Stream, View};

use super::{AttemptError, Cluster, Error, Outcome, PutAnswer, Puts, Route};

struct Retried<'a> {
    puts: &'a Puts,
    throttles_new: bool,
}

impl Puts {
    /// Like [`Puts::put`], for a client's retry. With `throttles_new`, a shard that has seen no
    /// earlier attempt throttles the records.
    #[boxed]
    pub async fn put_again(
        &self,
        stream: &Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> Vec<Outcome> {
        let puts = self.for_call(&records);
        self.put_through(&Retried { puts: &puts, throttles_new }, stream, records, deadline).await
    }
}

impl Cluster for Retried<'_> {
    fn me(&self) -> NodeId {
        self.puts.router.me()
    }

    fn views(&self) -> watch::Receiver<Arc<View>> {
        self.puts.router.watch_view()
    }

    fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.puts.router.leader_of(group)
    }

    fn entropy(&self) -> &dyn Entropy {
        self.puts.router.entropy()
    }

    fn with_cause(&self, group: GroupId, error: Error) -> Error {
        let error = match error {
            Error::Unavailable(why) => Error::Unknown(format!(
                "an earlier attempt may have been stored, and this one failed ({why})"
            )),
            other => other,
        };
        self.puts.with_cause(group, error)
    }

    fn attempt<'a>(
        &'a self,
        route: Route,
        stream: &'a Stream,
        shard: &'a Shard,
        records: &'a [Record],
        left: Duration,
    ) -> BoxFuture<'a, Result<PutAnswer, AttemptError>> {
        let Retried { puts, throttles_new } = *self;
        Box::pin(async move {
            let answer = puts.put_at(route, stream, shard, records, left, throttles_new).await;
            // Confirm a refusal with a barrier, because a deposed leader does not know what the new
            // one has stored.
            let is_refused = match &answer {
                Ok(PutAnswer::Stored(numbers)) => numbers.len() < records.len(),
                Err(AttemptError::Final(error)) => matches!(
                    error,
                    Error::Throttled(_) | Error::StorageFull(_) | Error::KeyRefused(_)
                ),
                _ => false,
            };
            if is_refused {
                puts.router.barrier_at(route, shard.group, left).await?;
            }
            answer
        })
    }
}
