//! The requests of one `stream_append` on their way to a peer, and the answers on their way back.
//!
//! Invariant: answers come in the order of the requests. Must not know what is in an entry.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tristream_proto::wire;

use super::{Connection, RpcError, unreachable};
use crate::raft::convert;
use crate::raft::lost_memory::Before;
use crate::raft::peer_stream::{IN_FLIGHT_MAX, Session};
use crate::raft::types::Types;

/// The requests of one `stream_append`. Until one has entries, each is sent as a heartbeat; from then on all go through
/// one session.
pub(super) struct Feed<'s, S> {
    to: &'s Connection,
    input: S,
    deadline: Duration,
    pump: Option<(Pump, Before)>,
}

impl<'s, S> Feed<'s, S> {
    pub(super) fn new(to: &'s Connection, input: S, deadline: Duration) -> Self {
        Feed { to, input, deadline, pump: None }
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Feed<'_, S> {
    /// The next answer; `None` once the input has ended and every request is answered.
    pub(super) async fn next(&mut self) -> Option<Result<StreamAppendResult<Types>, RpcError>> {
        let answer = self.answer().await;
        // Before Raft hears of it, so that a receipt names the disks by which its entry was committed.
        if let Some(Ok(Ok(Some(upto)))) = &answer {
            self.to.transport.copies.synced(self.to.group, self.to.to, convert::entry_id(upto));
        }
        answer
    }

    async fn answer(&mut self) -> Option<Result<StreamAppendResult<Types>, RpcError>> {
        let acks = match self.to.link() {
            Ok(link) => &link.acks,
            Err(error) => return Some(Err(error)),
        };
        if self.pump.is_none() {
            let request = self.input.next().await?;
            if request.entries.is_empty() {
                return Some(self.to.probe(request, self.deadline).await);
            }
            let before = acks.before(self.to.group, &request.vote);
            match self.to.session().await {
                Ok(session) => self.pump = Some((Pump::new(session, request), before)),
                Err(error) => return Some(Err(error)),
            }
        }
        let (pump, before) = self.pump.as_mut()?;
        let answer = pump.next(&mut self.input).await?;
        Some(answer.and_then(|answer| acks.hear(*before, answer).map_err(unreachable)))
    }
}

/// Sends the requests of one session and receives their answers, without a task of its own.
struct Pump {
    session: Session,
    waiting: Option<wire::ReplicateFrame>,
    in_flight: usize,
    input_ended: bool,
}

impl Pump {
    fn new(session: Session, first: AppendEntriesRequest<Types>) -> Pump {
        let waiting = Some(session.frame(convert::to_wire_append(first)));
        Pump { session, waiting, in_flight: 0, input_ended: false }
    }

    async fn next(
        &mut self,
        input: &mut (impl Stream<Item = AppendEntriesRequest<Types>> + Unpin),
    ) -> Option<Result<StreamAppendResult<Types>, RpcError>> {
        loop {
            if self.input_ended && self.in_flight == 0 && self.waiting.is_none() {
                return None;
            }
            let wants_input =
                !self.input_ended && self.waiting.is_none() && self.in_flight < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                answer = self.session.answers.recv() => {
                    let Some(answer) = answer else {
                        return Some(Err(unreachable("the replication stream broke")));
                    };
                    self.in_flight = self.in_flight.saturating_sub(1);
                    return Some(convert::from_wire_appended(&answer).map_err(unreachable));
                }
                permit = self.session.connection.permit(), if self.waiting.is_some() => {
                    let Some(permit) = permit else {
                        return Some(Err(unreachable("the replication stream broke")));
                    };
                    if let Some(frame) = self.waiting.take() {
                        permit.send(frame);
                        self.in_flight += 1;
                    }
                }
                request = input.next(), if wants_input => match request {
                    Some(request) => {
                        let last = request.entries.last().map(|entry| entry.log_id);
                        let last = last.or(request.prev_log_id);
                        let append = convert::to_wire_append(request);
                        self.waiting = Some(self.session.frame(append));
                        if planted!(AckBeforeQuorum) {
                            return Some(Ok(Ok(last)));
                        }
                    }
                    None => self.input_ended = true,
                },
            }
        }
    }
}
