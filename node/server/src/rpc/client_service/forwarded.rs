//! Serves the stream on which a peer forwards small puts.
//!
//! Invariants: a stream of another cluster, or for another node, stores nothing; a put that waits
//! holds up no other one. Must not know how the peer chose this node.

use futures::future::ready;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use tokio::time::Instant;
use tonic::Status;
use tristream_proto::wire;
use tristream_services::access::{ADMIN, Need};

use super::{ClientService, Grant, failed};

/// Puts of one stream at a time. Further ones wait on the wire.
const AT_ONCE_MAX: usize = 4_096;

impl ClientService {
    /// The answers to `puts`. When the node stops, they end with those of the puts that were begun.
    pub(in crate::rpc) async fn forwarded(
        &self,
        grant: Grant,
        mut puts: impl Stream<Item = Result<wire::ForwardedPut, Status>> + Send + Unpin + 'static,
    ) -> Result<BoxStream<'static, Result<wire::ForwardedAnswer, Status>>, Status> {
        let handles =
            self.streams.handles.open(&grant, Need::of_cluster(ADMIN)).await.map_err(failed)?;

        // The first message says which node of which cluster the peer wants to reach.
        let stopping = self.tasks.stopping();
        let first = stopping.run_until_cancelled(puts.next()).await.flatten().transpose()?;
        let hello = first.and_then(|first| first.hello).unwrap_or_default();
        let members = handles.router.members();
        let cluster = &members.cluster;
        let me = members.me;
        if (&hello.cluster, hello.to) != (cluster, me.0) {
            let why =
                format!("this is node {me} of cluster {cluster}: the stream is for another one");
            return Err(Status::failed_precondition(why));
        }

        let service = std::sync::Arc::new(self.clone());
        let answer = move |wire::ForwardedPut { id, put, .. }| {
            let service = service.clone();
            let grant = grant.clone();
            async move {
                Ok(wire::ForwardedAnswer {
                    id,
                    answer: Some(service.answer(&grant, put.unwrap_or_default().into()).await),
                })
            }
        };

        // The producer of a late put has given it up, and may have stored newer records through
        // another node. The stream ends, so that a next one compares the two clocks anew.
        let began = Instant::now();
        let is_in_time = move |sent: &wire::ForwardedPut| {
            let deadline_ms = sent.put.as_ref().map_or(0, |put| put.deadline_ms);
            ready(Ok(
                began.elapsed().as_millis() < u128::from(sent.sent_ms) + u128::from(deadline_ms)
            ))
        };
        let puts = puts.try_take_while(is_in_time).take_until(stopping.cancelled_owned());
        Ok(puts.map_ok(answer).try_buffer_unordered(AT_ONCE_MAX).boxed())
    }
}
