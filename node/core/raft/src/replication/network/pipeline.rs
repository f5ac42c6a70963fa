//! Pipelines the AppendEntries requests of one group and receives their responses, without a task
//! of its own.
//!
//! A shard that is catching up uses another stream than a live one. It changes streams only while
//! no request is in flight, so its requests stay in order. No request has a timeout, because the
//! connection fails when it makes no progress.
//!
//! A *commit notice* is a request without entries, which only carries the commit index. While the
//! follower says that it can wait (`readers`), a notice is held back, and any later request
//! replaces it. Invariant: the follower learns of every commit within the delay, or the session
//! fails. Must not know what is in an entry.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::{Instant, Sleep, sleep};
use tristream_base::planted;
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;
use tristream_proto::wire;

use super::{Connection, RpcError, unreachable};
use crate::convert;
use crate::replication::peer_stream::{IN_FLIGHT_MAX, Reply, Session};
use crate::types::Types;

/// A session sends no further request while this many catch-up bytes are in flight. A replica that
/// copies a long log would otherwise keep `IN_FLIGHT_MAX` full requests in memory.
const CATCH_UP_BYTES_MAX: usize = 2 * REPLICATION_BYTES_TARGET;
/// A request with fewer catch-up bytes is live.
const BACKLOG_BYTES_MIN: usize = 16 << 10;
/// A request with this many is part of a long backlog. Below it a live shard stays live, because
/// the slower of two followers often gets committed entries.
const RELAPSE_BYTES_MIN: usize = REPLICATION_BYTES_TARGET / 2;

type Request = AppendEntriesRequest<Types>;

/// How far a follower is behind, which decides the stream for its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lag {
    None,
    Short,
    Long,
}

impl Lag {
    /// The lag after this one, if the next request has so many catch-up bytes.
    fn next(self, bytes: usize) -> Lag {
        match bytes {
            ..BACKLOG_BYTES_MIN => Lag::None,
            RELAPSE_BYTES_MIN.. => Lag::Long,
            _ => self,
        }
    }
}

pub(super) struct Pipeline<'s> {
    to: &'s Connection,
    session: Session,
    lag: Lag,
    /// The next request.
    waiting: Option<Request>,
    /// The *catch-up bytes* of each request that the peer has not accepted yet: the size of its
    /// entries that are not new.
    in_flight: VecDeque<usize>,
    input_ended: bool,
    commit_can_wait: bool,
    /// Whether `waiting` is a notice that is held back, until `due` at the latest.
    is_held: bool,
    due: Pin<Box<Sleep>>,
    delay: Duration,
}

impl<'s> Pipeline<'s> {
    pub(super) async fn open(to: &'s Connection, first: Request) -> Result<Self, RpcError> {
        let lag = Lag::Short.next(catch_up_bytes(&first));
        let session = to.link()?.session(to.group, lag).await.map_err(unreachable)?;
        let delay = to.transport.commit_delay;
        Ok(Pipeline {
            to,
            session,
            lag,
            waiting: Some(first),
            in_flight: VecDeque::new(),
            input_ended: false,
            commit_can_wait: false,
            is_held: false,
            due: Box::pin(sleep(delay)),
            delay,
        })
    }

    /// The new lag, if the next request belongs on another stream.
    fn changed_lag(&self) -> Option<Lag> {
        let lag = self.lag.next(catch_up_bytes(self.waiting.as_ref()?));
        (self.to.group.is_shard() && lag != self.lag).then_some(lag)
    }

    /// `None` if either stream is broken.
    async fn change_stream(&mut self, lag: Lag) -> Option<()> {
        let session = self.to.link().ok()?.session(self.to.group, lag).await.ok()?;
        // The peer may have restarted meanwhile, and its next response must then be checked as a
        // first one.
        while let Some(reply) = self.session.responses.next().now_or_never() {
            reply?;
        }
        self.session = session;
        self.lag = lag;
        Some(())
    }

    pub(super) fn catch_up_bytes(&self) -> usize {
        self.in_flight.iter().sum()
    }

    /// Whether a request is waiting for the stream or for its response.
    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty() || self.has_to_send()
    }

    fn has_to_send(&self) -> bool {
        self.waiting.is_some() && !self.is_held
    }

    /// The next response; `None` once the input has ended and every request has its response.
    pub(super) async fn next(
        &mut self,
        input: &mut (impl Stream<Item = Request> + Unpin),
    ) -> Option<Result<AppendResult<Types>, RpcError>> {
        let broke = || Some(Err(unreachable("the replication stream broke")));
        let mut connection = self.session.connection.clone();
        loop {
            self.is_held &= self.commit_can_wait && !self.input_ended;
            if self.input_ended && !self.is_busy() {
                return None;
            }

            let has_to_send = self.has_to_send();
            let change = self.changed_lag().filter(|_| has_to_send);
            if let Some(lag) = change
                && self.in_flight.is_empty()
            {
                let Some(()) = Box::pin(self.change_stream(lag)).await else { return broke() };
                connection = self.session.connection.clone();
                continue;
            }

            let wants_input = !self.input_ended
                && !has_to_send
                && self.in_flight.len() < IN_FLIGHT_MAX
                && self.catch_up_bytes() < CATCH_UP_BYTES_MAX;
            tokio::select! {
                biased;
                reply = self.session.responses.next() => match reply {
                    Some(Reply::Response(response)) => return Some(self.handle_response(&response)),
                    Some(Reply::AwaitsCommit) => self.commit_can_wait = false,
                    None => return broke(),
                },
                permit = connection.permit(), if has_to_send && change.is_none() => {
                    let Some(permit) = permit else { return broke() };
                    if let Some(request) = self.waiting.take() {
                        self.in_flight.push_back(catch_up_bytes(&request));
                        permit.send(self.session.frame(convert::to_wire_append(request)));
                    }
                }
                request = input.next(), if wants_input => match request {
                    Some(request) => {
                        let last = request.entries.last().map(|entry| entry.log_id);
                        let last = last.or(request.prev_log_id);
                        self.take(request);
                        if planted!(AckBeforeQuorum) {
                            return Some(Ok(Ok(last)));
                        }
                    }
                    None => self.input_ended = true,
                },
                () = &mut self.due, if self.is_held => self.is_held = false,
            }
        }
    }

    fn take(&mut self, request: Request) {
        let holds = request.entries.is_empty() && self.commit_can_wait;
        if holds && !self.is_held {
            self.due.as_mut().reset(Instant::now() + self.delay);
        }
        self.waiting = Some(request);
        self.is_held = holds;
    }

    fn handle_response(
        &mut self,
        response: &wire::AppendAnswer,
    ) -> Result<AppendResult<Types>, RpcError> {
        self.commit_can_wait = response.commit_can_wait;
        let response = convert::from_wire_appended(response).map_err(unreachable);
        if let Ok(Ok(_)) = response {
            self.in_flight.pop_front();
        }
        response
    }
}

/// The size of the entries that are not new. Until a leader has committed an entry of its own, it
/// names no commit index, and those are the entries of earlier terms.
fn catch_up_bytes(request: &Request) -> usize {
    let term = request.vote.leader_id().term;
    let old = request.entries.iter().filter(|entry| match request.leader_commit {
        Some(committed) => entry.log_id <= committed,
        None => entry.log_id.committed_leader_id().term < term,
    });

    old.map(|it| if let EntryPayload::Normal(it) = &it.payload { it.0.len() } else { 0 }).sum()
}
