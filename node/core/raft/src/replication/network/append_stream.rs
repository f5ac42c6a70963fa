//! The AppendEntries requests of one `stream_append` call on their way to a peer, and the responses
//! on their way back.
//!
//! Invariants: responses come in the order of the requests; a request without a response is
//! recorded in `retry_backlog`. Must not know what is in an entry.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tristream_base::planted;

use super::pipeline::Pipeline;
use super::{Connection, RpcError, unreachable};
use crate::convert;
use crate::replication::lost_entries_alarm::Baseline;
use crate::types::Types;

/// A group that has nothing to send for this long releases its catch-up permit.
const IDLE: Duration = Duration::from_millis(100);
/// The pause before a group tries again to reach a member that this node has not learned of yet.
const UNKNOWN_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a group reconsiders sending records to a nearly full peer, and the maximum
/// number of pauses between two attempts while it needs that peer.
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

/// The requests of one `stream_append`. Until one has entries, each is sent as a heartbeat; from
/// then on all go through one pipeline.
pub(super) struct AppendStream<'s, S> {
    to: &'s Connection,
    input: S,
    deadline: Duration,
    pipeline: Option<(Pipeline<'s>, Baseline)>,
    state: State,
    /// The catch-up permit, which is held after a failure until the peer's match index reaches
    /// `goal`.
    permit: Option<SemaphorePermit<'s>>,
    goal: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// No request awaits a response, except for those in the pipeline.
    Responded,
    AwaitingResponse,
    /// The peer has rejected a request, and responds to no further ones. openraft handles the
    /// rejection.
    Refused,
}

impl<'s, S> AppendStream<'s, S> {
    pub(super) fn new(to: &'s Connection, input: S, deadline: Duration) -> Self {
        AppendStream {
            to,
            input,
            deadline,
            pipeline: None,
            state: State::New,
            permit: None,
            goal: None,
        }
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

impl<S> Drop for AppendStream<'_, S> {
    fn drop(&mut self) {
        let has_requests_in_flight = self.pipeline.as_ref().is_some_and(|(it, _)| it.is_busy());
        let has_failed = match self.state {
            State::New | State::Refused => false,
            State::Responded => has_requests_in_flight,
            State::AwaitingResponse => true,
        };
        if !has_failed {
            return;
        }

        let Ok(link) = self.to.link() else { return };
        link.backlog.failed(self.to.group);

        // A session that broke while it was idle has nothing to catch up.
        let was_idle_session = self.pipeline.is_some() && !has_requests_in_flight;
        self.set_failed(if was_idle_session { None } else { Some(Instant::now()) });
    }
}

/// After a failure: whether to skip this attempt, because the peer would decline the records that
/// it reads and sends. The attempt fails instead of waiting, so that openraft can purge the log and
/// send a snapshot.
async fn skips_full_peer(to: &Connection) -> bool {
    let Connection { transport, retry: Some(retry), group, to, .. } = to else { return false };
    let is_full = || transport.room.is_low_at(*to);
    if !group.is_shard() || retry.failed.lock().is_none() || !is_full() {
        return false;
    }

    sleep(FULL_PAUSE).await;
    let mut pauses = retry.full_pauses.lock();
    if !is_full() || transport.commits_without_full(*group) {
        *pauses = 0;
        return is_full();
    }

    // The group needs this peer for a quorum, so it keeps trying, but ever more rarely: after 1, 2,
    // 4 and so on pauses, and then after every `FULL_PAUSES_MAX`.
    *pauses += 1;
    let is_attempt_due = pauses.is_power_of_two() || pauses.is_multiple_of(FULL_PAUSES_MAX);
    !is_attempt_due
}

/// After a failure: waits until the group may try again, and then for a catch-up permit.
async fn permit_after_failure(to: &Connection) -> Option<SemaphorePermit<'_>> {
    let failed = (*to.retry.as_ref()?.failed.lock())?;
    let backlog = &to.link().ok()?.backlog;
    let peer = to.transport.liveness.get(to.to)?;
    backlog.pause(failed, peer).await;
    backlog.catch_up_permit().await
}

/// For a planted bug: whether the peer was replaced, and its successor soon acknowledges the
/// entries of `request`.
async fn has_successor_acknowledged(
    to: &Connection,
    request: &AppendEntriesRequest<Types>,
) -> bool {
    let successor = Some(to.transport.roster.now().in_place_of(to.to)).filter(|it| *it != to.to);
    let Some(link) = successor.and_then(|node| to.transport.peers.get(node)) else { return false };
    let last = request.entries.last().map(|entry| entry.log_id.index());
    let acknowledged = async {
        while link.acknowledgments.before(to.group, &request.vote).index < last {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(5), acknowledged).await.is_ok()
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> AppendStream<'_, S> {
    /// The next response; `None` once the input has ended and every request has its response.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<Types>, RpcError>> {
        if self.state == State::New {
            if skips_full_peer(self.to).await {
                return Some(Err(unreachable("the peer's disk is nearly full")));
            }
            self.permit = permit_after_failure(self.to).await;
        }
        let response = self.exchange().await?;
        self.state = match &response {
            Ok(Ok(_)) => State::Responded,
            Ok(Err(_)) => State::Refused,
            Err(_) => State::AwaitingResponse,
        };
        if let (Ok(Ok(matched)), Ok(link)) = (&response, self.to.link()) {
            // This happens before openraft sees the response, so that a receipt names the disks
            // that committed its entry.
            if let Some(upto) = matched {
                self.to.transport.ack_tracker.synced(
                    self.to.group,
                    self.to.to,
                    convert::entry_id(upto),
                );
            }
            link.backlog.settled(self.to.group);
            if matched.map(|id| id.index()) >= self.goal && self.permit.take().is_some() {
                self.set_failed(None);
            }
        }
        Some(response)
    }

    /// The next request, while none is in flight.
    async fn request(&mut self) -> Option<AppendEntriesRequest<Types>> {
        if self.permit.is_some() {
            match timeout(IDLE, self.input.next()).await {
                Ok(request) => return request,
                Err(_) => {
                    self.permit = None;
                    self.set_failed(None);
                }
            }
        }
        self.input.next().await
    }

    async fn exchange(&mut self) -> Option<Result<AppendResult<Types>, RpcError>> {
        let (acknowledgments, backlog) = match self.to.link() {
            Ok(link) => (&link.acknowledgments, &link.backlog),
            Err(error) => {
                sleep(UNKNOWN_PAUSE).await;
                return Some(Err(error));
            }
        };

        if self.pipeline.is_none() {
            let request = self.request().await?;
            self.state = State::AwaitingResponse;
            self.goal = request.leader_commit.map(|id| id.index());
            if request.entries.is_empty() {
                return Some(self.to.probe(request, self.deadline).await);
            }
            if planted!(LearnerCounts) && has_successor_acknowledged(self.to, &request).await {
                return Some(Ok(Ok(request.entries.last().map(|entry| entry.log_id))));
            }

            let before = acknowledgments.before(self.to.group, &request.vote);
            match Pipeline::open(self.to, request).await {
                Ok(pipeline) => self.pipeline = Some((pipeline, before)),
                Err(error) => return Some(Err(error)),
            }
        }

        let (pipeline, before) = self.pipeline.as_mut()?;
        if pipeline.catch_up_bytes() > 0 && backlog.take_expired(self.to.group) {
            return Some(Err(unreachable("the entries that are being sent have expired")));
        }
        let response = pipeline.next(&mut self.input).await?;
        Some(response.and_then(|response| {
            acknowledgments.check_response(*before, response).map_err(unreachable)
        }))
    }
}
