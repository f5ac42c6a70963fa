//! The gRPC service for native clients: `wire::Tristream`. Nodes forward their puts to it, too.
//!
//! Owns the checks of requests and the wording of answers. Invariant: only the leader of a shard
//! accepts a put, and only while the shard is open; a put that arrives here is never forwarded.
//! Until the node has joined its cluster, every answer is "unavailable".

pub(super) mod budget;
mod control;
mod forwarded;
mod put_checks;
pub(super) mod puts;
mod subscribe;

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use tristream_base::clock::Clock;
use tristream_base::members::{Member, Members};
use tristream_base::memory::Responses;
use tristream_base::tasks::Tasks;
use tristream_operations::Handles;
use tristream_proto::convert::Put;
use tristream_proto::domain::{Incarnation, MapVersion, Record, SequenceNumber, Shard, limits};
use tristream_proto::wire;
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::tristream_server::{Tristream, TristreamServer};
use tristream_router::Router;
use tristream_router::{self as router, Fresh};
use tristream_services::access::{Need, OBSERVE, Resource};
use tristream_state::metadata::{Stream, StreamMode, StreamStatus};
use tristream_state::shard;

use self::budget::{Budgeted, Encoded};
use self::put_checks::{
    Routed, check_records, explained, find_shard, not_stored, settings_allow, valid,
};
use super::access::streams::{Age, DESCRIBE, Streams, exact_name};
use super::access::{Grant, Locked};
use super::status;

/// Longest deadline that a client can ask for.
const DEADLINE_MAX: Duration = Duration::from_secs(30);
/// How long a put waits until this node has the shard map by which it was routed.
const PUT_MAP_TIME: Duration = Duration::from_secs(1);
/// How long `DescribeStream` waits until this node has the shard map that the client asks for.
const DESCRIBE_MAP_TIME: Duration = Duration::from_secs(2);

/// The action of everything that shows records.
const READ: &str = "kinesis:GetRecords";

/// The service.
#[derive(Clone)]
pub struct ClientService {
    pub(super) streams: Streams,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
    deadline_default: Duration,
    budget: Responses,
}

impl ClientService {
    /// A service over `router`, which may get its value later. `deadline_default` is for calls that
    /// name none.
    pub fn new(
        handles: watch::Receiver<Option<Arc<Handles>>>,
        tasks: Tasks,
        clock: Arc<dyn Clock>,
        deadline_default: Duration,
        budget: Responses,
    ) -> ClientService {
        let streams = Streams { handles: Locked::new(handles), home: Arc::default() };
        ClientService { streams, tasks, clock, deadline_default, budget }
    }

    /// The service for a tonic server, with the limits of the protocol.
    pub(crate) fn into_server(self) -> Budgeted<TristreamServer<ClientService>> {
        let budget = self.budget.clone();
        let inner = TristreamServer::new(self)
            .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX);
        Budgeted { inner, budget }
    }

    async fn describe(
        &self,
        grant: &Grant,
        request: &wire::DescribeStreamRequest,
        is_first: bool,
    ) -> Result<wire::DescribeStreamResponse, wire::Refusal> {
        // The stream is then found in this view, or in a later one.
        let stale = request.asks_quorum && !self.streams.confirm().await?;

        let age = if request.is_for_change {
            Age::Confirmed
        } else {
            Age::Since(MapVersion(request.map_version_min), DESCRIBE_MAP_TIME)
        };
        let (handles, stream) =
            self.streams.find(grant, DESCRIBE, &request.name, age).await?.resource;

        // A client that has resolved the name before, or that does not say whether it has, would
        // mistake another spelling of the name for another stream.
        let exact = if is_first { exact_name(grant, &stream.name) } else { stream.name.clone() };
        let full_name = if exact.scope().is_some() { exact.to_string() } else { String::new() };
        Ok(wire::DescribeStreamResponse {
            stream: Some(wire::Stream { full_name, ..describe(&handles.router, &stream) }),
            nodes: nodes(&handles.router.members()),
            refusal: None,
            stale,
        })
    }

    async fn receipt(
        &self,
        grant: &Grant,
        request: wire::GetReceiptRequest,
    ) -> Result<Option<wire::RecordReceipt>, wire::Refusal> {
        let number = request.sequence_number.parse::<SequenceNumber>();
        let number = number.map_err(|error| status::refusal(Kind::Invalid, error))?;
        let (handles, mut stream) =
            self.streams.find(grant, READ, &request.stream, Age::Any).await?.resource;
        if stream.map.get(number.shard).is_none() {
            // The shard may be newer than this node's map.
            (_, stream) = self.newest(grant, READ, &request.stream).await?;
        }
        handles.puts.receipt(&stream, number).await.map_err(|e| status::of_router(&e))
    }

    /// Stores a put and audits its outcome. A refusal is part of the response, not a gRPC error.
    async fn answer(&self, grant: &Grant, put: Put) -> wire::PutResponse {
        match grant.audit(self.store(grant, put).await) {
            Ok(response) => response,
            Err(refusal) => wire::PutResponse { refusal: Some(refusal), ..Default::default() },
        }
    }

    /// Checks a put, and appends its records to the shard, which this node must lead.
    async fn store(
        &self,
        grant: &Grant,
        Put { request, records, .. }: Put,
    ) -> Result<wire::PutResponse, wire::Refusal> {
        let deadline = match request.deadline_ms {
            0 => self.deadline_default,
            millis => Duration::from_millis(u64::from(millis)).min(DEADLINE_MAX),
        };
        let until = Instant::now() + deadline;

        // Find the stream. The sender may have routed the put by a newer shard map than this node
        // has, so wait briefly for that map.
        let routed = Routed::from(&request);
        let name = &request.stream;
        let age = Age::Since(routed.map_version, PUT_MAP_TIME.min(deadline));
        let (handles, stream) =
            self.streams.find(grant, "kinesis:PutRecords", name, age).await?.resource;
        if let Some(refusal) =
            refusal_if_gone(&handles.router, &stream, name, routed.incarnation).await
        {
            return Err(refusal);
        }

        // Check the records, and that they belong to the shard that the sender chose.
        let records = valid(records)?;
        let stream = with_newest_settings(&handles.router, stream, &records).await;
        let shard = match find_shard(&stream, &routed) {
            Ok(shard) => shard,
            Err(refusal) => {
                let time_left = until.saturating_duration_since(Instant::now());
                return Err(confirmed(&handles.router, &stream, refusal, time_left).await);
            }
        };
        check_records(&stream, shard, &records)?;

        // Pass the records to the shard's appender, and wait until they are acknowledged.
        let replica = open_here(&handles.router, shard)?;
        let records = handles.puts.storable(records);
        let sent_count = records.len();
        let time_left = until.saturating_duration_since(Instant::now());
        if request.throttles_new {
            replica.throttle_if_new(&records).map_err(|error| not_stored(&stream, &error))?;
        }
        let appended = if request.takes_part && request.transfer_ms > 0 {
            let transfer = Duration::from_millis(request.transfer_ms.into());
            handles.puts.append_large(&replica, records, time_left, transfer).await
        } else if request.takes_part {
            replica.append_some(records, time_left).await
        } else {
            replica.append(records, time_left).await
        };
        let numbers = appended
            .map_err(|error| explained(&handles.router, shard, not_stored(&stream, &error)))?;

        // On the wire, a count of 0 means that all records were stored.
        let is_partial = numbers.len() < sent_count;
        Ok(wire::PutResponse {
            stored: if is_partial { numbers.len() as u32 } else { 0 },
            is_busy: self.clock.are_cores_busy(),
            ..stored(&numbers)
        })
    }
}

#[tonic::async_trait]
impl Tristream for ClientService {
    type SubscribeStream = futures::stream::Empty<Result<wire::SubscribeEvent, Status>>;

    async fn create_stream(
        &self,
        request: Request<wire::CreateStreamRequest>,
    ) -> Result<Response<wire::CreateStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.name, "shardCount": request.shard_count});
        let created = self.create(&grant, request).await;
        let name = created.as_ref().map(ToString::to_string).unwrap_or_default();
        let refusal = control::audited(&grant, parameters, created.map(drop));
        Ok(Response::new(wire::CreateStreamResponse { refusal, name }))
    }

    async fn delete_stream(
        &self,
        request: Request<wire::DeleteStreamRequest>,
    ) -> Result<Response<wire::DeleteStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.name});
        let deleted = self.delete(&grant, request).await;
        let name = deleted.as_ref().map(ToString::to_string).unwrap_or_default();
        let refusal = control::audited(&grant, parameters, deleted.map(drop));
        Ok(Response::new(wire::DeleteStreamResponse { refusal, name }))
    }

    async fn list_streams(
        &self,
        request: Request<wire::ListStreamsRequest>,
    ) -> Result<Response<wire::ListStreamsResponse>, Status> {
        let grant = Grant::of(&request);
        let need = Need::new("kinesis:ListStreams", Resource::Account);
        let handles = grant.audit(self.streams.handles.open(&grant, need).await).map_err(failed)?;

        // If permissions are enforced, a user other than root sees only the streams of its account.
        let user = grant.call().filter(|call| call.is_enforced()).and_then(|call| call.principal());

        // The client repeats the call, so a longer wait here would only exceed its time limit.
        let Fresh { view, is_confirmed, no_majority } = handles.router.fresh_view().await;
        if !is_confirmed && !request.get_ref().allows_stale {
            let cause = no_majority.unwrap_or("no majority responded in time".to_owned());
            let why = format!("the list of streams cannot be confirmed: {cause}");
            return Err(failed(status::of_router(&router::Error::Unavailable(why))));
        }

        let is_visible = |stream: &&Arc<Stream>| {
            let (owner, _) = stream.name.scope().unwrap_or(self.streams.home(&view));
            user.is_none_or(|user| user.is_root() || user.account == owner)
        };
        let streams = view
            .streams
            .values()
            .filter(is_visible)
            .map(|stream| describe(&handles.router, stream))
            .collect();
        Ok(Response::new(wire::ListStreamsResponse { streams, stale: !is_confirmed }))
    }

    async fn describe_stream(
        &self,
        request: Request<wire::DescribeStreamRequest>,
    ) -> Result<Response<wire::DescribeStreamResponse>, Status> {
        let is_first = request.metadata().contains_key("tristream-first-description");
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let described = grant.audit(self.describe(&grant, &request, is_first).await);
        Ok(Response::new(match described {
            Ok(response) => response,
            Err(refusal) => {
                wire::DescribeStreamResponse { refusal: Some(refusal), ..Default::default() }
            }
        }))
    }

    async fn split_shard(
        &self,
        request: Request<wire::SplitShardRequest>,
    ) -> Result<Response<wire::ChangeStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.stream, "shardToSplit": request.shard_index});
        Ok(control::answer(&grant, parameters, self.split(&grant, request).await))
    }

    async fn merge_shards(
        &self,
        request: Request<wire::MergeShardsRequest>,
    ) -> Result<Response<wire::ChangeStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.stream, "shardToMerge": request.shard_index});
        Ok(control::answer(&grant, parameters, self.merge(&grant, request).await))
    }

    async fn update_shard_count(
        &self,
        request: Request<wire::UpdateShardCountRequest>,
    ) -> Result<Response<wire::ChangeStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.stream, "targetShardCount": request.target});
        Ok(control::answer(&grant, parameters, self.rescale(&grant, request).await))
    }

    async fn update_stream_mode(
        &self,
        request: Request<wire::UpdateStreamModeRequest>,
    ) -> Result<Response<wire::ChangeStreamResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"streamName": request.stream, "onDemand": request.on_demand});
        Ok(control::answer(&grant, parameters, self.set_mode(&grant, request).await))
    }

    async fn put(
        &self,
        request: Request<wire::PutRequest>,
    ) -> Result<Response<wire::PutResponse>, Status> {
        Ok(Response::new(self.answer(&Grant::of(&request), request.into_inner().into()).await))
    }

    async fn subscribe(
        &self,
        request: Request<wire::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let mut response = Response::new(futures::stream::empty());
        let outlet = budget::outlet(&self.budget, request.extensions().get());
        let events = self.start_subscription(Grant::of(&request), request.into_inner(), outlet);
        response.extensions_mut().insert(Encoded::new(events));
        Ok(response)
    }

    async fn get_receipt(
        &self,
        request: Request<wire::GetReceiptRequest>,
    ) -> Result<Response<wire::GetReceiptResponse>, Status> {
        let grant = Grant::of(&request);
        Ok(Response::new(match grant.audit(self.receipt(&grant, request.into_inner()).await) {
            Ok(receipt) => wire::GetReceiptResponse { receipt, refusal: None },
            Err(refusal) => wire::GetReceiptResponse { receipt: None, refusal: Some(refusal) },
        }))
    }

    async fn cluster_status(
        &self,
        request: Request<wire::ClusterStatusRequest>,
    ) -> Result<Response<wire::ClusterStatusResponse>, Status> {
        let grant = Grant::of(&request);
        let opened = self.streams.handles.open(&grant, Need::of_cluster(OBSERVE)).await;
        let handles = grant.audit(opened).map_err(failed)?;

        let asks_quorum = request.get_ref().asks_quorum;
        let stale = asks_quorum && !handles.router.fresh_view().await.is_confirmed;
        let status = handles.monitoring.cluster_status().await;
        Ok(Response::new(wire::ClusterStatusResponse { stale, ..status }))
    }
}

/// The response to a put. It has only the first sequence number if the others are consecutive.
fn stored(numbers: &[SequenceNumber]) -> wire::PutResponse {
    if let Some(first) = numbers.first()
        && are_consecutive(numbers)
    {
        return wire::PutResponse {
            first_sequence_number: first.to_string(),
            ..Default::default()
        };
    }

    let sequence_numbers = numbers.iter().map(SequenceNumber::to_string).collect();
    wire::PutResponse { sequence_numbers, ..Default::default() }
}

fn are_consecutive(numbers: &[SequenceNumber]) -> bool {
    numbers
        .windows(2)
        .all(|pair| pair[1] == SequenceNumber { counter: pair[0].counter + 1, ..pair[0] })
}

/// For the methods whose responses have no refusal.
fn failed(refusal: wire::Refusal) -> Status {
    match refusal.kind() {
        Kind::Denied => Status::permission_denied(refusal.message),
        _ => Status::unavailable(refusal.message),
    }
}

/// Refuses a put to a stream that is gone, if its plain name now resolves to `stream`, which is in
/// another region. A stream that was created again in the same region is not refused here.
async fn refusal_if_gone(
    router: &Router,
    stream: &Stream,
    name: &str,
    routed: Incarnation,
) -> Option<wire::Refusal> {
    let is_in_another_scope = stream.name.as_str() != name && stream.name.plain() == name;
    let is_older_than_routed = stream.incarnation < routed;
    if !is_in_another_scope || !is_older_than_routed {
        return None;
    }

    // Either this node has yet to learn of the stream, or it was deleted.
    let fresh = router.fresh_view().await;
    let name = stream.name.at_home();
    let mut candidates =
        fresh.view.stream_meant(&name).into_iter().chain(fresh.view.stream(&stream.name));
    let exists = candidates.any(|candidate| candidate.incarnation >= routed);

    let is_certainly_gone = fresh.is_confirmed && !exists;
    is_certainly_gone.then(|| status::stream_not_found(&name))
}

/// The stream with its newest settings, if those that this node knows would refuse a record.
async fn with_newest_settings(
    router: &Router,
    stream: Arc<Stream>,
    records: &[Record],
) -> Arc<Stream> {
    if settings_allow(&stream, records) {
        return stream;
    }
    let newest = router.fresh_view().await.view.streams.get(&stream.name).cloned();
    newest.filter(|newest| newest.incarnation == stream.incarnation).unwrap_or(stream)
}

/// Checks with a quorum before the refusal "stream not found" is sent, because this node's view may
/// be old.
async fn confirmed(
    router: &Router,
    stream: &Stream,
    refusal: wire::Refusal,
    left: Duration,
) -> wire::Refusal {
    match refusal.kind() {
        Kind::StreamNotFound => status::of_router(&router.confirm_gone(stream, left).await),
        _ => refusal,
    }
}

/// The open shard on this node.
fn open_here(router: &Router, shard: &Shard) -> Result<shard::Handle, wire::Refusal> {
    router.local_shard(shard.group).filter(|replica| !replica.is_learner()).ok_or_else(|| {
        status::not_leader("the shard is not open on this node", router.leader_of(shard.group))
    })
}

fn describe(router: &Router, stream: &Stream) -> wire::Stream {
    let status = match stream.status {
        StreamStatus::Creating => wire::StreamStatus::Creating,
        StreamStatus::Active => wire::StreamStatus::Active,
        StreamStatus::Updating => wire::StreamStatus::Updating,
        StreamStatus::Deleting => wire::StreamStatus::Deleting,
    };
    let shard = |shard: &Shard| wire::Shard {
        leader: router.led_by(shard.group).map_or(0, |node| node.0),
        ..wire::Shard::from(shard)
    };
    wire::Stream {
        name: stream.name.plain().to_owned(),
        full_name: stream.name.scope().map(|_| stream.name.to_string()).unwrap_or_default(),
        incarnation: stream.incarnation.0,
        status: status.into(),
        created_ms: stream.created.0,
        map_version: stream.map_version().0,
        shards: stream.map.shards().iter().map(shard).collect(),
        on_demand: stream.mode == StreamMode::OnDemand,
        record_bytes_max: stream.record_bytes_max as u64,
    }
}

pub(super) fn nodes(members: &Members) -> Vec<wire::NodeAddress> {
    let address = |member: &Member| wire::NodeAddress {
        node: member.node.0,
        az: member.az.clone(),
        peer: member.peer.clone(),
        kinesis: member.kinesis.clone(),
    };
    members.members.iter().map(address).collect()
}

#[cfg(test)]
mod tests;
