//! Reads a shard through another node while this node's replica is missing, incomplete or behind.
//!
//! Invariant: a forwarded read gives what the same read at that node would give, and is never
//! forwarded again. Must not know why the replica here is incomplete.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_log::EntryId;
use tristream_proto::domain::limits::GET_RECORDS_BYTES_MAX;
use tristream_proto::domain::{GroupId, NodeId, RecordPosition, Shard, Timestamp};
use tristream_proto::wire;
use tristream_state::shard::{Page, PageSize};

use super::Local;
use super::page_limit::PAGE_TIME;
use crate::router::leader_search::Route;
use crate::router::retry::{AttemptError, Repeat, Turn};
use crate::{Error, Reads};

/// The largest page for a read that waits for new records. It is small because no memory is
/// reserved for it.
const AWAITED_BYTES_MAX: usize = 64 << 10;
/// The largest page to fetch while this node's replica is catching up over the same network link.
/// `NARROW_BYTES_MAX` applies instead if a link is slow.
const BEHIND_BYTES_MAX: usize = 1 << 20;
const NARROW_BYTES_MAX: usize = 16 << 10;
/// The approximate size of a small record in a page.
const RECORD_BYTES_MIN: usize = 128;
/// How long a forwarded read waits for a new entry.
const WAIT_TIME: Duration = Duration::from_secs(1);
/// How long one replica, and all in turn, may take to begin a response.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
const READ_TIME: Duration = Duration::from_secs(4);

/// The most that a reader wants in one page.
#[derive(Clone, Copy)]
pub(crate) struct ReadSize {
    pub(crate) count_max: usize,
    pub(crate) bytes_max: usize,
}

/// What another node has read.
pub(crate) struct Remote {
    pub(crate) page: Page,
    pub(crate) is_stale: bool,
    /// The id of the entry at which the read began.
    pub(crate) entry: Option<EntryId>,
}

/// The error that makes the forwarding node ask the next replica.
fn behind() -> Error {
    Error::Unavailable("a replica has not caught up with the shard's leader".to_owned())
}

/// Whether even the smallest forwarded page can be longer than this `prefix` from a replica that is
/// behind.
pub(crate) fn is_worth_forwarding(prefix: &Page) -> bool {
    let bytes: usize = prefix.records.iter().map(|record| record.data.len()).sum();
    bytes.max(prefix.records.len() * RECORD_BYTES_MIN) < NARROW_BYTES_MAX
}

fn to_wire(RecordPosition { index, position }: RecordPosition) -> Option<wire::ShardPosition> {
    Some(wire::ShardPosition { index, position })
}

fn from_wire(position: Option<wire::ShardPosition>) -> RecordPosition {
    let wire::ShardPosition { index, position } = position.unwrap_or_default();
    RecordPosition { index, position }
}

impl Reads {
    /// Whether this node reads the shard from a replica of its own.
    pub fn has_replica(&self, shard: &Shard) -> bool {
        if self.router.groups().is_unserved(shard.group) {
            return false;
        }

        let is_listed = shard.replicas.contains(&self.router.me());
        let Some(replica) = self.router.local_shard(shard.group) else {
            // A listed replica is about to open, and the read waits for it.
            return is_listed;
        };
        if replica.is_left_behind() {
            return false;
        }

        let is_listed_with_history = is_listed && !replica.lacks_history();
        is_listed_with_history || !replica.is_learner()
    }

    /// Like [`Reads::read`], at another node. `how` has the flags of the request.
    pub(crate) async fn read_there(
        &self,
        shard: &Shard,
        from: RecordPosition,
        wanted: ReadSize,
        how: wire::ReadShardRequest,
    ) -> Result<Remote, Error> {
        let is_peek = how.peek_upto.is_some();
        let link_bytes_max = if is_peek { usize::MAX } else { self.forwarded_bytes_max(shard) };
        let page_bytes_max = if how.waits { AWAITED_BYTES_MAX } else { GET_RECORDS_BYTES_MAX };
        let size = PageSize {
            count_max: wanted.count_max.min(link_bytes_max / RECORD_BYTES_MIN),
            bytes_max: wanted.bytes_max.min(link_bytes_max).min(page_bytes_max),
            may_shrink: !is_peek,
        };

        // The budget for responses decides the final size, and runs the read in a task of its own.
        let reads = self.clone();
        let shard = shard.clone();
        let read = move |count_max: usize, bytes_max: usize| {
            let request = wire::ReadShardRequest {
                group: shard.group.0,
                from: to_wire(from),
                count_max: u32::try_from(count_max).unwrap_or(u32::MAX),
                bytes_max: bytes_max as u32,
                ..how
            };
            let reads = reads.clone();
            let shard = shard.clone();
            async move { reads.ask_for_page(&shard, request).await }.boxed()
        };

        let (page, (is_stale, entry)) = self.router.shards().fetch(size, how.waits, read).await?;
        Ok(Remote { page, is_stale, entry })
    }

    /// The largest page that the link to another node should carry now.
    fn forwarded_bytes_max(&self, shard: &Shard) -> usize {
        if !self.has_replica(shard) {
            return self.inner.page_limit.bytes();
        }

        // The replica here is behind, and needs the same link to catch up.
        if self.router.groups().liveness().has_narrow_link() {
            NARROW_BYTES_MAX
        } else {
            self.inner.page_limit.bytes().min(BEHIND_BYTES_MAX)
        }
    }

    /// One attempt, from whose duration later pages get their size.
    async fn page_from(
        &self,
        node: NodeId,
        request: wire::ReadShardRequest,
        left: Duration,
    ) -> Result<wire::ReadShardResponse, AttemptError> {
        let begun = Instant::now();
        let response = tokio::select! {
            biased;
            response = self.router.forward().read_shard(node, request, left) => response,
            () = self.router.groups().liveness().stalled(node, false) => {
                Err(AttemptError::retry(self.router.timed_out(node)))
            }
        };

        let bytes = match &response {
            // The duration of a read that waits for records says nothing about the link.
            _ if request.waits => 0,
            Ok(page) => page
                .records
                .iter()
                .map(|it| it.data.len() + it.partition_key.len() + RECORD_BYTES_MIN)
                .sum(),
            // The response has begun, and an unknown part of it has arrived.
            Err(_) if begun.elapsed() > left + PAGE_TIME => request.bytes_max as usize / 2,
            Err(_) => 0,
        };
        self.inner.page_limit.note(bytes, begun.elapsed(), self.router.with_round_trips(PAGE_TIME));
        response
    }

    /// Returns the page, whether it may be stale, and the entry at which it begins.
    async fn ask_for_page(
        &self,
        shard: &Shard,
        request: wire::ReadShardRequest,
    ) -> Result<(Page, (bool, Option<EntryId>)), Error> {
        let read = |node, left| self.page_from(node, request, left).boxed();
        let response = self.at_replica(shard, read).await?;

        let records = response.records.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        let page = Page {
            records: records
                .map_err(|error| Error::Unavailable(format!("invalid page: {error}")))?,
            encrypted: response.encrypted,
            next: from_wire(response.next),
            at_tip: response.at_tip,
            at_end: response.at_end,
            newest_arrival: response.newest_arrival_ms.map(Timestamp),
        };
        let id =
            |id: wire::LogId| EntryId { term: id.term, node: NodeId(id.node), index: id.index };
        Ok((page, (response.stale, response.entry.map(id))))
    }

    /// Asks another node for the position of the first record at or after `time`, or for the tip if
    /// that is `None`.
    pub(crate) async fn seek_there(
        &self,
        shard: &Shard,
        time: Option<Timestamp>,
    ) -> Result<RecordPosition, Error> {
        let request = wire::SeekShardRequest { group: shard.group.0, time_ms: time.map(|it| it.0) };
        let forward = self.router.forward();
        let seek = |node, left| forward.seek_shard(node, request, left).boxed();
        Ok(from_wire(self.at_replica(shard, seek).await?.position))
    }

    /// The other nodes with a replica of the shard, or their successors. Nodes that respond come
    /// first.
    pub(crate) fn other_replicas(&self, shard: &Shard) -> Vec<NodeId> {
        let members = self.router.members();
        let liveness = self.router.groups().liveness();
        let replicas = shard.replicas.iter().map(|node| members.in_place_of(*node));
        let mut replicas: Vec<NodeId> = replicas.filter(|node| *node != members.me).collect();
        replicas.sort_by_cached_key(|node| !liveness.responds(*node));
        replicas
    }

    /// Asks the shard's other replicas in turn, beginning with the leader.
    async fn at_replica<'a, T: Send + 'a>(
        &self,
        shard: &Shard,
        ask: impl Fn(NodeId, Duration) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        let replicas = self.other_replicas(shard);
        let attempt = |Turn { route, left, .. }| match route {
            Route::There(node) => ask(node, left.min(self.router.with_round_trips(ATTEMPT_TIME))),
            Route::Here => {
                Box::pin(async { Err(AttemptError::retry("no other replica responds")) })
            }
        };

        let until = Instant::now() + self.router.with_round_trips(READ_TIME);
        let read =
            self.router.at_leader(shard.group, &replicas, until, Repeat::Freely, attempt).await;
        read.map_err(|error| self.router.explained_in(shard.group, error, "read"))
    }

    /// Serves a read that another node has forwarded.
    #[boxed]
    pub async fn read_for_peer(
        &self,
        request: wire::ReadShardRequest,
    ) -> Result<wire::ReadShardResponse, Error> {
        let replica = self.router.complete_replica(GroupId(request.group))?;
        let from = from_wire(request.from);
        if request.waits {
            replica.wait_applied(from.index, WAIT_TIME).await;
        }

        let count_max = request.count_max as usize;
        let bytes_max = request.bytes_max as usize;
        let (page, stale) = match request.peek_upto {
            // A single entry is read without a limit on bytes, because a backward search needs all
            // its records.
            Some(last) if last == from.index => {
                (replica.peek(from, last, count_max, usize::MAX).await?, false)
            }
            Some(last) => (replica.peek(from, last, count_max, bytes_max).await?, false),
            // A read that waits for new records needs no barrier, because its sender confirms the
            // tip with separate reads.
            None if request.waits => {
                let mut page = replica.read(from, count_max, bytes_max).await?;
                page.at_tip |= page.at_end;
                let is_at_open_tip = page.at_tip && !page.at_end;
                let is_stale = is_at_open_tip && !replica.is_led();
                (page, is_stale)
            }
            None => {
                let local = if request.is_counted {
                    self.count_read(&replica, from, count_max, bytes_max).await?
                } else {
                    self.read_here(replica.shard(), from, count_max, bytes_max).await?
                };
                let Local::Page(page, is_stale) = local else { return Err(behind()) };
                (page, is_stale)
            }
        };

        let id = |id: EntryId| wire::LogId { term: id.term, node: id.node.0, index: id.index };
        Ok(wire::ReadShardResponse {
            records: page.records.iter().map(Into::into).collect(),
            encrypted: page.encrypted,
            next: to_wire(page.next),
            at_tip: page.at_tip,
            at_end: page.at_end,
            newest_arrival_ms: page.newest_arrival.map(|time| time.0),
            stale,
            entry: replica.entry_id(from.index).map(id),
            refusal: None,
        })
    }

    /// Serves a seek that another node has forwarded.
    #[boxed]
    pub async fn seek_for_peer(
        &self,
        request: wire::SeekShardRequest,
    ) -> Result<wire::SeekShardResponse, Error> {
        let replica = self.router.complete_replica(GroupId(request.group))?;
        let found = self.seek_here(replica.shard(), request.time_ms.map(Timestamp)).await?;
        let position = to_wire(found.ok_or_else(behind)?);
        Ok(wire::SeekShardResponse { position, refusal: None })
    }
}
