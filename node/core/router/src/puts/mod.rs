//! Puts: divides the records into one *share* per shard, sends each share to its shard's leader,
//! and reroutes it after a split or merge.
//!
//! ```text
//!  records --group by shard--> shares --at the leader--> sequence numbers, or an error
//!             ^                               | the shard is sealed, or the map is old
//!             `---- newer map of the view ----' the share waits: it had no effect so far
//! ```
//!
//! Invariants: a reshard that ends before the deadline causes no error for the caller. A share is
//! sent again only when nothing of it was stored, or when every record carries a call ID, by which
//! the shard detects duplicates. An error says that the put had no effect only if no attempt had an
//! unknown outcome. Must not know what opens or seals a shard.

mod large;
mod receipts;
mod retried;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Refusal;
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{BATCH_RECORDS_MAX, PUT_RECORDS_BYTES_MAX};
use tristream_proto::domain::{
    GroupId, MapVersion, NodeId, Origin, Record, SequenceNumber, Shard, ShardId,
};
use tristream_proto::wire;
use tristream_raft::Leadership;
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_state::shard::AppendError;

use crate::Reads;
use crate::router::leader_search::{Route, Search};
use crate::router::put_answer::PutAnswer;
use crate::router::retry::{AttemptError, Attempts, Repeat, Turn};
use crate::{Error, Router};

/// How long a put still waits for the former leader's response after a new leader is known.
const ANSWER_GRACE: Duration = Duration::from_millis(100);

type Outcome = Result<SequenceNumber, Error>;

/// The puts of a node. Clones are handles.
#[derive(Clone)]
pub struct Puts {
    router: Router,
    reads: Reads,
    /// The additional time of the call for which this handle puts: see [`Puts::for_call`].
    transfer: Duration,
}

impl Puts {
    /// Puts whose receipts are read through `reads`.
    pub fn new(router: Router, reads: Reads) -> Puts {
        Puts { router, reads, transfer: Duration::ZERO }
    }

    /// Stores the records of one call, each on the shard of its key. Returns one outcome per
    /// record, in the order of `records`.
    ///
    /// The records for one shard are a *share*: the shard stores all of them, in this order, or
    /// none; if its quota has no room for all, it stores the first ones and refuses the others.
    /// When the shard is split meanwhile, the share is divided by child, and each part is stored in
    /// the same way. When two shards are merged, their shares stay separate, and either may be
    /// stored first. (Records of one key are always in one share.)
    ///
    /// After an unknown outcome the attempt is repeated if every record of the share has a
    /// call ID.
    pub async fn put(
        &self,
        stream: &Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> Vec<Result<SequenceNumber, Error>> {
        let puts = self.for_call(&records);
        self.put_through(&*puts, stream, records, deadline).await
    }

    async fn put_through(
        &self,
        cluster: &dyn Cluster,
        stream: &Stream,
        records: Vec<Record>,
        deadline: Duration,
    ) -> Vec<Outcome> {
        let until = Instant::now() + deadline;
        let mut outcomes = put(cluster, stream, records, until).await;

        // The stream may be missing only because this node's view lags.
        let is_gone = |outcome: &Outcome| matches!(outcome, Err(Error::StreamNotFound(_)));
        if outcomes.iter().any(is_gone) {
            let left = until.saturating_duration_since(Instant::now());
            let confirmed = Box::pin(self.router.confirm_gone(stream, left)).await;
            for outcome in outcomes.iter_mut().filter(|outcome| is_gone(outcome)) {
                *outcome = Err(confirmed.clone());
            }
        }

        self.count_failures(&outcomes);
        outcomes
    }

    /// Counts a put that ended as unavailable or unknown, once per reason. The router must do this,
    /// because shards count only the attempts that they refuse, and the put may have reached none.
    fn count_failures(&self, outcomes: &[Outcome]) {
        let metrics = self.router.shards().metrics();
        if outcomes.iter().any(|outcome| matches!(outcome, Err(Error::Unavailable(_)))) {
            metrics.observe_refusal(Refusal::Unavailable);
        }
        if outcomes.iter().any(|outcome| matches!(outcome, Err(Error::Unknown(_)))) {
            metrics.observe_refusal(Refusal::Unknown);
        }
    }

    /// Waits until another node has replaced `silent` as leader, and then for `ANSWER_GRACE`. A
    /// leader that is paused or cut off leaves its connection open, so the put would otherwise wait
    /// for its timeout.
    async fn deposed(&self, group: GroupId, silent: NodeId) {
        if let Some(shard) = self.router.local_shard(group) {
            let mut leadership = shard.watch_leadership();

            // Only a later term counts, because this replica may lag and still name the leader that
            // preceded `silent`.
            let term = leadership.borrow().term;
            let has_successor = |now: &Leadership| {
                now.term > term && now.leader.is_some_and(|leader| leader != silent)
            };
            if leadership.wait_for(has_successor).await.is_ok() {
                return tokio::time::sleep(ANSWER_GRACE).await;
            }
        }

        // Without a local replica, a change of leader shows only in the other nodes' leadership
        // claims.
        let liveness = self.router.groups().liveness();
        let before = liveness.claimed_leader(group);
        while liveness.claimed_leader(group).is_none_or(|now| now == silent || Some(now) == before)
        {
            tokio::time::sleep(ANSWER_GRACE).await;
        }
        tokio::time::sleep(ANSWER_GRACE).await;
    }

    /// The records of a put as every replica can store them.
    pub fn storable(&self, mut records: Vec<Record>) -> Vec<Record> {
        if !self.router.knows_first_attempts() {
            for record in &mut records {
                record.origin = record.origin.map(Origin::unmarked);
            }
        }
        records
    }

    /// Makes one attempt at one node.
    async fn put_at(
        &self,
        route: Route,
        stream: &Stream,
        shard: &Shard,
        records: &[Record],
        left: Duration,
        throttles_new: bool,
    ) -> Result<PutAnswer, AttemptError> {
        match route {
            Route::Here => self.put_here(stream, shard.group, records, left, throttles_new).await,
            Route::There(node) => {
                let request =
                    wire::PutRequest { throttles_new, ..put_request(stream, shard, records) };
                let put = if self.transfer.is_zero() {
                    Either::Left(self.router.forward().put(node, request, left))
                } else {
                    Either::Right(self.forward_large(node, request, left))
                };
                if !is_repeatable(records) {
                    // Giving up early would gain nothing, because no other attempt may follow.
                    return put.await;
                }

                tokio::select! {
                    biased;
                    answer = put => answer,
                    () = self.deposed(shard.group, node) => {
                        let why = "no response, and the leader has changed".to_owned();
                        Err(AttemptError::Final(Error::Unknown(why)))
                    }
                    () = self.router.groups().liveness().stalled(node, true) => {
                        Err(AttemptError::Final(Error::Unknown(self.router.timed_out(node))))
                    }
                }
            }
        }
    }

    /// Makes one attempt at this node's replica.
    async fn put_here(
        &self,
        stream: &Stream,
        group: GroupId,
        records: &[Record],
        left: Duration,
        throttles_new: bool,
    ) -> Result<PutAnswer, AttemptError> {
        let Some(shard) = self.router.local_shard(group) else {
            return Err(AttemptError::retry(format!("group {group} is not open here")));
        };

        let records = self.storable(records.to_vec());
        let stored = if throttles_new && let Err(refusal) = shard.throttle_if_new(&records) {
            Err(refusal)
        } else if self.transfer.is_zero() {
            shard.append_some(records, left).await
        } else {
            self.append_large(&shard, records, left, self.transfer).await
        };

        match stored {
            Ok(numbers) => Ok(PutAnswer::Stored(numbers)),
            // The map that the put was routed by has the shard open, so only a later one can help.
            Err(AppendError::Sealed) => Ok(PutAnswer::Moved(next_version(stream.map_version()))),
            Err(error) => Err(error.into()),
        }
    }
}

/// What a put needs of the cluster: [`Puts`] provides it, and a fake in tests.
trait Cluster: Sync {
    fn me(&self) -> NodeId;
    fn views(&self) -> watch::Receiver<Arc<View>>;
    fn leader_of(&self, group: GroupId) -> Option<NodeId>;
    fn entropy(&self) -> &dyn Entropy;
    /// Names the cause of a failure in a group, if it is known.
    fn with_cause(&self, _group: GroupId, error: Error) -> Error {
        error
    }
    /// Makes one attempt to store `records` on `shard`, to which `stream`'s map assigns them.
    fn attempt<'a>(
        &'a self,
        route: Route,
        stream: &'a Stream,
        shard: &'a Shard,
        records: &'a [Record],
        left: Duration,
    ) -> BoxFuture<'a, Result<PutAnswer, AttemptError>>;
}

impl Cluster for Puts {
    fn me(&self) -> NodeId {
        self.router.me()
    }

    fn views(&self) -> watch::Receiver<Arc<View>> {
        self.router.metadata().watch()
    }

    fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.router.leader_of(group)
    }

    fn entropy(&self) -> &dyn Entropy {
        self.router.entropy()
    }

    fn with_cause(&self, group: GroupId, error: Error) -> Error {
        self.router.explained_in(group, error, "stored")
    }

    fn attempt<'a>(
        &'a self,
        route: Route,
        stream: &'a Stream,
        shard: &'a Shard,
        records: &'a [Record],
        left: Duration,
    ) -> BoxFuture<'a, Result<PutAnswer, AttemptError>> {
        Box::pin(self.put_at(route, stream, shard, records, left, false))
    }
}

/// The records of one call for one shard.
#[derive(Debug)]
struct Share {
    /// The index of each record in the call.
    places: Vec<usize>,
    records: Vec<Record>,
    /// The error of an earlier attempt with an unknown outcome, which may have stored the records.
    doubt: Option<String>,
}

/// The result of trying to store a share under one version of the shard map.
enum ShareEnd {
    /// The final result for the records at these places of the call.
    Done { places: Vec<usize>, result: Result<Vec<SequenceNumber>, Error> },
    /// The map is outdated: go on with this newer one.
    Rerouted { share: Share, newer: Arc<Stream> },
}

/// Stores all shares concurrently, and divides again each one whose shard has moved.
async fn put(
    cluster: &dyn Cluster,
    stream: &Stream,
    records: Vec<Record>,
    until: Instant,
) -> Vec<Outcome> {
    let mut stream = newest(&cluster.views().borrow(), stream);
    let mut call = Share { places: (0..records.len()).collect(), records, doubt: None };

    // A single record is always one share, so it needs no set of concurrent attempts.
    while let [record] = &call.records[..] {
        let shard = stream.map.owner(record.hash_key()).id;
        match put_share(cluster, stream, shard, call, until).await {
            ShareEnd::Done { result, .. } => return vec![outcome(&result, 0)],
            ShareEnd::Rerouted { share, newer } => {
                call = share;
                stream = newer;
            }
        }
    }

    let mut outcomes = vec![None; call.records.len()];
    let mut running = FuturesUnordered::new();
    for (shard, share) in shares(&stream, call) {
        running.push(put_share(cluster, stream.clone(), shard, share, until));
    }

    while let Some(end) = running.next().await {
        match end {
            ShareEnd::Done { places, result } => {
                for (at, place) in places.into_iter().enumerate() {
                    outcomes[place] = Some(outcome(&result, at));
                }
            }
            ShareEnd::Rerouted { share, newer } => {
                for (shard, part) in shares(&newer, share) {
                    running.push(put_share(cluster, newer.clone(), shard, part, until));
                }
            }
        }
    }

    outcomes.into_iter().map(|it| it.unwrap_or_else(|| Err(no_outcome()))).collect()
}

/// Returns this node's version of `stream` if it has the same incarnation and its shard map is at
/// least as new, and otherwise `stream` itself.
fn newest(view: &View, stream: &Stream) -> Arc<Stream> {
    if let Some(known) = view.streams.get(&stream.name) {
        let is_same_stream = known.incarnation == stream.incarnation;
        if is_same_stream && known.map_version() >= stream.map_version() {
            return known.clone();
        }
    }
    Arc::new(stream.clone())
}

/// Groups the records by the shard that owns their key. Keeps the order within each group.
fn shares(stream: &Stream, all: Share) -> impl Iterator<Item = (ShardId, Share)> + use<> {
    let mut shares: BTreeMap<ShardId, Share> = BTreeMap::new();
    for (place, record) in all.places.into_iter().zip(all.records) {
        let owner = stream.map.owner(record.hash_key()).id;
        let empty = || Share { places: vec![], records: vec![], doubt: all.doubt.clone() };
        let share = shares.entry(owner).or_insert_with(empty);
        share.places.push(place);
        share.records.push(record);
    }
    shares.into_iter()
}

/// Stores a share, or finds that a newer map is needed.
async fn put_share(
    cluster: &dyn Cluster,
    stream: Arc<Stream>,
    shard: ShardId,
    mut share: Share,
    until: Instant,
) -> ShareEnd {
    // A failure comes with the group whose outage could explain it.
    let (group, error) = match at_shard(cluster, &stream, shard, &mut share, until).await {
        Ok(PutAnswer::Stored(numbers)) => {
            return ShareEnd::Done { places: share.places, result: Ok(numbers) };
        }
        Ok(PutAnswer::Moved(version)) => {
            tracing::debug!(stream = %stream.name, %shard, %version, "a put is waiting for a newer shard map");
            match next_map(cluster, &stream, version, until).await {
                Ok(newer) => return ShareEnd::Rerouted { share, newer },
                Err(error) => (GroupId::META, error),
            }
        }
        Err(error) => (stream.map.get(shard).map_or(GroupId::META, |it| it.group), error),
    };

    // The doubt outlasts the attempts at one shard, and so also covers the wait for a newer map.
    let error = match share.doubt {
        Some(why) => Error::Unknown(why),
        None => error,
    };
    ShareEnd::Done { places: share.places, result: Err(cluster.with_cause(group, error)) }
}

/// Retries at the shard's leader until it answers. Sets `share.doubt` if an attempt's outcome is
/// unknown.
async fn at_shard(
    cluster: &dyn Cluster,
    stream: &Stream,
    shard: ShardId,
    share: &mut Share,
    until: Instant,
) -> Result<PutAnswer, Error> {
    check_size(&share.records)?;
    let shard = stream.map.get(shard).ok_or(Error::NoShard(shard))?;

    let records = &share.records;
    let target = ShareTarget { cluster, stream, shard, records, views: cluster.views() };
    let mut attempts = Attempts {
        search: Search::new(cluster.me(), &shard.replicas),
        until,
        repeat: if is_repeatable(records) { Repeat::InDoubt } else { Repeat::Never },
        entropy: cluster.entropy(),
        doubt: share.doubt.take(),
    };

    let leader = || cluster.leader_of(shard.group);
    let answer = attempts.run(leader, |turn| target.attempt(turn).boxed()).await;

    share.doubt = attempts.doubt;
    answer
}

/// Whether the shard would recognize these records if they were sent again.
fn is_repeatable(records: &[Record]) -> bool {
    records.iter().all(|record| record.origin.is_some())
}

/// What the attempts to store one share on one shard have in common.
struct ShareTarget<'a> {
    cluster: &'a dyn Cluster,
    stream: &'a Stream,
    shard: &'a Shard,
    records: &'a [Record],
    views: watch::Receiver<Arc<View>>,
}

impl ShareTarget<'_> {
    /// Makes one attempt.
    async fn attempt(&self, turn: Turn) -> Result<PutAnswer, AttemptError> {
        let Turn { route, left, is_in_doubt } = turn;

        // The view may have changed since the last attempt.
        match ownership(&self.views.borrow(), self.stream, self.shard) {
            Ownership::Holds => {}
            Ownership::Moved(version) => return Ok(PutAnswer::Moved(version)),
            Ownership::Gone => return Err(AttemptError::Final(not_found(self.stream))),
        }

        let answer = self.cluster.attempt(route, self.stream, self.shard, self.records, left).await;
        match answer {
            // Throttling tells the caller that records were not stored. If an earlier attempt may
            // have stored them, retry instead until the outcome is known.
            Err(AttemptError::Final(Error::Throttled(why))) if is_in_doubt => {
                Err(AttemptError::retry(why))
            }
            Ok(PutAnswer::Stored(numbers)) if is_in_doubt && numbers.len() < self.records.len() => {
                Err(AttemptError::retry("the shard's write quota for this second is used up"))
            }
            answer => answer,
        }
    }
}

/// Whether the shard that a put was routed to still owns its keys, by the newest view.
#[derive(Debug, PartialEq, Eq)]
enum Ownership {
    /// The shard still owns them, as far as the view knows.
    Holds,
    /// Other shards own them in this version of the shard map.
    Moved(MapVersion),
    /// The stream was deleted or is being deleted.
    Gone,
}

fn ownership(view: &View, stream: &Stream, shard: &Shard) -> Ownership {
    let Some(known) = live_stream(view, stream) else { return Ownership::Gone };

    let has_newer_map = known.map_version() > stream.map_version();
    let is_open = known.map.get(shard.id).is_some_and(Shard::is_open);
    if has_newer_map && !is_open { Ownership::Moved(known.map_version()) } else { Ownership::Holds }
}

/// The stream, unless it was deleted or is being deleted.
fn live_stream<'a>(view: &'a View, stream: &Stream) -> Option<&'a Arc<Stream>> {
    view.streams.get(&stream.name).filter(|known| {
        known.incarnation == stream.incarnation && known.status != StreamStatus::Deleting
    })
}

/// Waits until the view has a map of at least `version`.
#[boxed]
async fn next_map(
    cluster: &dyn Cluster,
    stream: &Stream,
    version: MapVersion,
    until: Instant,
) -> Result<Arc<Stream>, Error> {
    let mut views = cluster.views();
    let decided = views.wait_for(|view| {
        live_stream(view, stream).is_none_or(|known| known.map_version() >= version)
    });

    let unavailable = |why: &str| Err(Error::Unavailable(why.to_owned()));
    match timeout_at(until, decided).await {
        Ok(Ok(view)) => live_stream(&view, stream).cloned().ok_or_else(|| not_found(stream)),
        Ok(Err(_)) => unavailable("the node is stopping"),
        Err(_) => unavailable("the shard is sealed, and no newer shard map arrived in time"),
    }
}

fn not_found(stream: &Stream) -> Error {
    Error::StreamNotFound(stream.name.clone())
}

fn next_version(version: MapVersion) -> MapVersion {
    MapVersion(version.0 + 1)
}

fn no_outcome() -> Error {
    Error::Unknown("a record without an outcome".to_owned())
}

fn over_quota() -> Error {
    Error::Throttled("the shard's write quota for this second is used up".to_owned())
}

/// The outcome of one record of a share. The records after the stored ones exceeded the quota.
fn outcome(result: &Result<Vec<SequenceNumber>, Error>, at: usize) -> Outcome {
    match result {
        Ok(numbers) => numbers.get(at).copied().ok_or_else(over_quota),
        Err(error) => Err(error.clone()),
    }
}

fn check_size(records: &[Record]) -> Result<(), Error> {
    let count = records.len();
    let bytes: usize = records.iter().map(Record::bytes).sum();

    let is_too_large = count > BATCH_RECORDS_MAX || bytes > PUT_RECORDS_BYTES_MAX;
    if records.is_empty() || is_too_large {
        return Err(Error::Invalid(format!("a put of {count} records and {bytes} bytes")));
    }
    Ok(())
}

fn put_request(stream: &Stream, shard: &Shard, records: &[Record]) -> wire::PutRequest {
    wire::PutRequest {
        stream: stream.name.to_string(),
        incarnation: stream.incarnation.0,
        map_version: stream.map_version().0,
        shard_index: shard.id.index(),
        group: shard.group.0,
        records: wire::Record::all(records),
        // `Forward` sets the deadline when it sends the request.
        deadline_ms: 0,
        takes_part: true,
        throttles_new: false,
        transfer_ms: 0,
    }
}

#[cfg(test)]
mod tests;
