//! What a shard does while the disks of some of its voters are nearly full.
//!
//! Such a voter is *exempt* from storing records while the other voters that respond and have free
//! space form a quorum. It then declines entries with records and gives up its leadership, and puts
//! continue without it. Without that quorum the leader refuses puts, and the voter stores the
//! remaining records in its reserve, because the trims that free its space follow them in the log.
//!
//! Invariant: to Raft, a declined entry is a lost message, so a mistake here costs time, never a
//! record. Must not know what a record is.

use std::sync::atomic::Ordering;

use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use tristream_proto::domain::{GroupId, NodeId};

use super::membership::is_voter;
use super::{Group, Inner};
use crate::quorum::Voters;
use crate::replication::network::Transport;
use crate::types::{RaftEntry, Types};
use crate::{Machine, convert};

/// Records must leave the reserve divided by this number free, for the copies that compaction
/// makes.
const RESERVE_DIVISOR: u64 = 2;
/// The divisor for records that are not committed yet. They are few, and the whole group waits for
/// them.
const RESERVE_DIVISOR_UNCOMMITTED: u64 = 16;

type Requests = BoxStream<'static, AppendEntriesRequest<Types>>;

impl Transport {
    fn has_room(&self, node: NodeId) -> bool {
        if node == self.me {
            !self.room.is_low()
        } else {
            self.liveness.responds(node) && !self.room.is_low_at(node)
        }
    }

    pub(crate) fn is_exempt(&self, voters: &Voters) -> bool {
        self.room.is_low() && voters.is_quorum(|node| self.has_room(node))
    }

    /// Whether a group that this node leads commits without its nearly full replicas.
    pub(crate) fn commits_without_full(&self, group: GroupId) -> bool {
        self.has_room(self.me)
            && self.ack_tracker.has_quorum_peer(group, |node| self.has_room(node))
    }

    /// Whether this node's free space is at least its reserve divided by `divisor`.
    fn has_free_reserve(&self, divisor: u64) -> bool {
        self.room.storage().is_none_or(|disk| disk.free_bytes >= disk.reserve_bytes / divisor)
    }
}

impl<M: Machine> Group<M> {
    /// Why the group accepts no more records, if too few of its voters have space for them.
    pub fn no_room(&self) -> Option<String> {
        let Inner { room, raft, transport, .. } = &*self.inner;
        let why = room.refusal(|node| is_voter(raft, node))?;
        if !self.inner.voters().is_quorum(|node| transport.has_room(node)) {
            return Some(format!(
                "{why}, and a second replica is nearly full or does not respond; free disk space and retry"
            ));
        }
        // A nearly full leader keeps accepting records during the short time that its leadership
        // transfer takes.
        (!transport.has_free_reserve(RESERVE_DIVISOR))
            .then(|| format!("{why}; retry when another node leads"))
    }

    /// Whether this replica's disk is nearly full, while the others can store the records and will
    /// take over.
    pub fn is_exempt(&self) -> bool {
        self.inner.transport.is_exempt(&self.inner.voters())
    }

    /// Whether readers should ask another replica, because this one declines records or has not
    /// caught up since.
    pub fn is_left_behind(&self) -> bool {
        let Inner { room, transport, shared, me, .. } = &*self.inner;
        let has_declined = shared.has_declined.load(Ordering::Relaxed);
        let is_storing = !has_declined && !room.is_low();
        if is_storing || self.inner.is_retired() {
            return false;
        }
        let voters = self.inner.voters();
        let leader = self.inner.leadership.borrow().leader;
        let has_source = || voters.ids().into_iter().any(|it| transport.liveness.responds(it));
        leader != Some(*me) && (transport.is_exempt(&voters) || (has_declined && has_source()))
    }

    /// Resolves soon after this replica has begun to decline records.
    pub async fn left_behind(&self) {
        while !self.is_left_behind() {
            self.inner.room.measured_low().await;
        }
    }

    /// Lets this replica purge up to `index`, to which another one has applied a trim.
    pub fn trimmed_elsewhere(&self, index: u64) {
        self.inner.shared.kept_elsewhere_from.fetch_max(index + 1, Ordering::Relaxed);
    }
}

impl Inner {
    /// Ends `requests` before the first one whose records this replica declines.
    pub(crate) fn until_declined(&self, requests: Requests) -> Requests {
        let transport = self.transport.clone();
        let shared = self.shared.clone();
        let server = self.raft.server_metrics();
        let is_for_readers = self.is_for_readers;
        let log = self.log.clone();
        // A new leader finds the end of this log by sending entries that it may have already.
        let has_new_records = move |entry: &RaftEntry| {
            matches!(&entry.payload, EntryPayload::Normal(it) if is_for_readers(&it.0))
                && log.id(entry.log_id.index()) != Some(convert::entry_id(&entry.log_id))
        };
        let takes = move |request: &AppendEntriesRequest<Types>| {
            let last = request.entries.last().map(|entry| entry.log_id);
            let is_low = transport.room.is_low();
            if is_low && request.entries.iter().any(&has_new_records) {
                let voters = Voters::of(server.borrow_watched().membership_config.membership());
                let is_committed = last <= request.leader_commit;
                let divisor =
                    if is_committed { RESERVE_DIVISOR } else { RESERVE_DIVISOR_UNCOMMITTED };
                if transport.is_exempt(&voters) || !transport.has_free_reserve(divisor) {
                    shared.has_declined.store(true, Ordering::Relaxed);
                    return false;
                }
            }
            if last >= request.leader_commit {
                shared.has_declined.store(false, Ordering::Relaxed);
            }
            true
        };
        requests.take_while(move |request| std::future::ready(takes(request))).boxed()
    }
}
