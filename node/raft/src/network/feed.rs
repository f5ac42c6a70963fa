//! The requests of one `stream_append` on their way to a peer, and the answers on their way back.
//!
//! Invariants: answers come in the order of the requests; a request without an answer is noted in `retry_backlog`.
//! Must not know what is in an entry.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tristream_base::planted;

use super::pump::Pump;
use super::{Connection, RpcError, unreachable};
use crate::convert;
use crate::lost_memory::Before;
use crate::types::Types;

/// A group that has nothing to send for this long leaves its place among those that catch up.
const IDLE: Duration = Duration::from_millis(100);
/// The pause before a group tries again to reach a member that this node has not learned of yet.
const UNKNOWN_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a group considers again to send records to a nearly full peer, and the most pauses between two
/// attempts while it needs that peer.
const FULL_PAUSE: Duration = Duration::from_millis(500);
const FULL_PAUSES_MAX: u32 = 64;

/// The retries of one group at one peer.
#[derive(Default)]
pub(super) struct Retry {
    /// When a request last failed, until the peer has caught up.
    failed: Mutex<Option<Instant>>,
    /// For how many pauses the peer has been nearly full and needed.
    full_pauses: Mutex<u32>,
}

/// The requests of one `stream_append`. Until one has entries, each is sent as a heartbeat; from then on all go through
/// one session.
pub(super) struct Feed<'s, S> {
    to: &'s Connection,
    input: S,
    deadline: Duration,
    pump: Option<(Pump, Before)>,
    state: State,
    /// Held after a failure, until the peer has the log as far as `goal`.
    place: Option<SemaphorePermit<'s>>,
    goal: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// No request waits for its answer, but for those in the pump.
    Answered,
    Unanswered,
    /// The peer has refused a request, and answers no further ones. openraft acts on that.
    Refused,
}

impl<'s, S> Feed<'s, S> {
    pub(super) fn new(to: &'s Connection, input: S, deadline: Duration) -> Self {
        Feed { to, input, deadline, pump: None, state: State::New, place: None, goal: None }
    }

    fn set_failed(&self, at: Option<Instant>) {
        if let Some(retry) = &self.to.retry {
            *retry.failed.lock() = at;
            if at.is_none() {
                *retry.full_pauses.lock() = 0;
            }
        }
    }
}

impl<S> Drop for Feed<'_, S> {
    fn drop(&mut self) {
        let is_busy = |(pump, _): &(Pump, _)| pump.is_busy();
        let has_failed = match self.state {
            State::New | State::Refused => false,
            State::Answered => self.pump.as_ref().is_some_and(is_busy),
            State::Unanswered => true,
        };
        if has_failed && let Ok(link) = self.to.link() {
            link.arrears.failed(self.to.group);
            // A session that broke while it was idle has nothing to catch up.
            self.set_failed(
                (self.pump.is_none() || self.pump.as_ref().is_some_and(is_busy)).then(Instant::now),
            );
        }
    }
}

/// After a failure: whether to skip this attempt, because the peer would decline the records that it reads and sends.
/// The attempt fails instead of waiting, so that openraft can purge the log and send a snapshot.
async fn skips_full_peer(to: &Connection) -> bool {
    let Connection { transport, retry: Some(retry), group, to } = to else { return false };
    let is_full = || transport.may_decline() && transport.room.is_low_at(*to);
    if !group.is_shard() || retry.failed.lock().is_none() || !is_full() {
        return false;
    }
    sleep(FULL_PAUSE).await;
    let mut pauses = retry.full_pauses.lock();
    if !is_full() || transport.does_without_full(*group) {
        *pauses = 0;
        return is_full();
    }
    *pauses += 1;
    !pauses.is_power_of_two() && !pauses.is_multiple_of(FULL_PAUSES_MAX)
}

/// After a failure: waits until the group may try again, and for its place among those that catch up.
async fn place_after_failure(to: &Connection) -> Option<SemaphorePermit<'_>> {
    let failed = (*to.retry.as_ref()?.failed.lock())?;
    let (arrears, peer) = (&to.link().ok()?.arrears, to.transport.neighbours.get(to.to)?);
    arrears.pause(failed, peer).await;
    arrears.place().await
}

/// For a planted bug: whether the peer was replaced, and its successor soon acknowledges the entries of `request`.
async fn has_successor_acked(to: &Connection, request: &AppendEntriesRequest<Types>) -> bool {
    let successor = Some(to.transport.roster.now().in_place_of(to.to)).filter(|it| *it != to.to);
    let Some(link) = successor.and_then(|node| to.transport.peers.get(node)) else { return false };
    let last = request.entries.last().map(|entry| entry.log_id.index());
    let acked = async {
        while link.acks.before(to.group, &request.vote).index < last {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(5), acked).await.is_ok()
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Feed<'_, S> {
    /// The next answer; `None` once the input has ended and every request is answered.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<Types>, RpcError>> {
        if self.state == State::New {
            if skips_full_peer(self.to).await {
                return Some(Err(unreachable("the peer's disk is nearly full")));
            }
            self.place = place_after_failure(self.to).await;
        }
        let answer = self.exchange().await?;
        self.state = match &answer {
            Ok(Ok(_)) => State::Answered,
            Ok(Err(_)) => State::Refused,
            Err(_) => State::Unanswered,
        };
        if let (Ok(Ok(matched)), Ok(link)) = (&answer, self.to.link()) {
            // Before Raft hears of it, so that a receipt names the disks by which its entry was committed.
            if let Some(upto) = matched {
                self.to.transport.copies.synced(self.to.group, self.to.to, convert::entry_id(upto));
            }
            link.arrears.settled(self.to.group);
            if matched.map(|id| id.index()) >= self.goal && self.place.take().is_some() {
                self.set_failed(None);
            }
        }
        Some(answer)
    }

    /// The next request, while none is on its way.
    async fn request(&mut self) -> Option<AppendEntriesRequest<Types>> {
        if self.place.is_some() {
            match timeout(IDLE, self.input.next()).await {
                Ok(request) => return request,
                Err(_) => {
                    self.place = None;
                    self.set_failed(None);
                }
            }
        }
        self.input.next().await
    }

    async fn exchange(&mut self) -> Option<Result<AppendResult<Types>, RpcError>> {
        let (acks, arrears) = match self.to.link() {
            Ok(link) => (&link.acks, &link.arrears),
            Err(error) => {
                sleep(UNKNOWN_PAUSE).await;
                return Some(Err(error));
            }
        };
        if self.pump.is_none() {
            let request = self.request().await?;
            (self.state, self.goal) =
                (State::Unanswered, request.leader_commit.map(|id| id.index()));
            if request.entries.is_empty() {
                return Some(self.to.probe(request, self.deadline).await);
            }
            if planted!(LearnerCounts) && has_successor_acked(self.to, &request).await {
                return Some(Ok(Ok(request.entries.last().map(|entry| entry.log_id))));
            }
            let before = acks.before(self.to.group, &request.vote);
            match self.to.session().await {
                Ok(session) => {
                    let pump = Pump::new(session, request, self.to.transport.commit_delay);
                    self.pump = Some((pump, before));
                }
                Err(error) => return Some(Err(error)),
            }
        }
        let (pump, before) = self.pump.as_mut()?;
        if pump.catch_up_bytes() > 0 && arrears.take_overtaken(self.to.group) {
            return Some(Err(unreachable("the entries that are being sent have expired")));
        }
        let answer = pump.next(&mut self.input).await?;
        Some(answer.and_then(|answer| acks.hear(*before, answer).map_err(unreachable)))
    }
}
