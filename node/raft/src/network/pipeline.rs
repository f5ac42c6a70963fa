//! Pipelines the AppendEntries requests of one group and receives their responses, without a task of its own.
//!
//! A shard that is catching up uses another stream than a live one. It changes streams only while no request is in
//! flight, so its requests stay in order. No request has a timeout, because the connection fails when it makes no progress.
//!
//! A *commit notice* is a request without entries, which only carries the commit index. While the follower says that it
//! can wait (`readers`), a notice is held back, and any later request replaces it. Invariant: the follower learns of
//! every commit within the delay, or the session fails. Must not know what is in an entry.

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
use crate::peer_stream::{IN_FLIGHT_MAX, Reply, Session};
use crate::types::Types;

/// A session sends no further request while this many bytes of committed entries are in flight. No put waits for those,
/// and a replica that copies a long log would otherwise keep `IN_FLIGHT_MAX` full requests in memory.
const CATCH_UP_BYTES_MAX: usize = 2 * REPLICATION_BYTES_TARGET;
/// A request with fewer catch-up bytes is live.
const BACKLOG_BYTES_MIN: usize = 16 << 10;
/// The same for a shard that is live already, because the slower of two followers often gets committed entries.
const RELAPSE_BYTES_MIN: usize = REPLICATION_BYTES_TARGET / 2;

type Request = AppendEntriesRequest<Types>;

pub(super) struct Pipeline<'s> {
    to: &'s Connection,
    session: Session,
    is_catching_up: bool,
    /// The next request.
    waiting: Option<Request>,
    /// The *catch-up bytes* of each request that the peer has not accepted yet: the size of its entries that are
    /// committed already.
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
        let is_catching_up = catch_up_bytes(&first) >= BACKLOG_BYTES_MIN;
        let session = to.link()?.session(to.group, is_catching_up).await.map_err(unreachable)?;
        let delay = to.transport.commit_delay;
        Ok(Pipeline {
            to,
            session,
            is_catching_up,
            waiting: Some(first),
            in_flight: VecDeque::new(),
            input_ended: false,
            commit_can_wait: false,
            is_held: false,
            due: Box::pin(sleep(delay)),
            delay,
        })
    }

    /// Whether the next request belongs on the other stream.
    fn must_change_stream(&self) -> bool {
        let least = if self.is_catching_up { BACKLOG_BYTES_MIN } else { RELAPSE_BYTES_MIN };
        let differs = |it: &Request| (catch_up_bytes(it) >= least) != self.is_catching_up;
        self.to.group.is_shard() && self.waiting.as_ref().is_some_and(differs)
    }

    /// `None` if either stream is broken.
    async fn change_stream(&mut self) -> Option<()> {
        let session =
            self.to.link().ok()?.session(self.to.group, !self.is_catching_up).await.ok()?;
        // The peer may have restarted meanwhile, and its next response must then be checked as a first one.
        while let Some(reply) = self.session.responses.next().now_or_never() {
            reply?;
        }
        (self.session, self.is_catching_up) = (session, !self.is_catching_up);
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
            let must_change = has_to_send && self.must_change_stream();
            if must_change && self.in_flight.is_empty() {
                let Some(()) = Box::pin(self.change_stream()).await else { return broke() };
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
                permit = connection.permit(), if has_to_send && !must_change => {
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
        (self.waiting, self.is_held) = (Some(request), holds);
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

fn catch_up_bytes(request: &Request) -> usize {
    let committed = request.entries.iter().filter(|it| Some(it.log_id) <= request.leader_commit);
    committed
        .map(|it| if let EntryPayload::Normal(it) = &it.payload { it.0.len() } else { 0 })
        .sum()
}
