//! One request to one shard: finds the leader, and retries until the records are stored or no retry
//! is allowed.
//!
//! Every record has the same origin (an ID by which the shard detects duplicates) in each attempt,
//! so an attempt with an unknown outcome may be repeated. Invariant: after an unknown outcome the
//! request is marked `doubtful` unless a later attempt succeeds. Must not know how records are
//! batched, nor how they are rerouted by a newer shard map.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tristream_proto::domain::limits::{
    BATCH_BYTES_TARGET, GRPC_MESSAGE_BYTES_MAX, PUT_RECORDS_BYTES_MAX,
};
use tristream_proto::domain::{Effect, MapVersion, Record, SequenceNumber, Shard};
use tristream_proto::{codec, convert, wire};

use crate::asked::Asked;
use crate::client::{Client, answer};
use crate::connections::Route;
use crate::error::{Error, accepted};
use crate::map_cache::StreamDescription;
use crate::retry::{Policy, Retries, Step};
use crate::successor::{follow_moves, successor_of};

/// Time that the client waits for a response after the deadline that it gave the node. The node's
/// response at its deadline says more than a timeout of the client.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// The lowest bandwidth that the client expects. It determines the extra time for an unusually
/// large request.
const LINE_BYTES_PER_SECOND: u32 = 5 << 20;

/// How a request ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// The sequence numbers of the records. Some may be of a parent shard, which stored them in an
    /// earlier attempt. `is_busy`: the node is short of CPU time.
    Stored { numbers: Vec<SequenceNumber>, is_busy: bool },
    /// The shard map is outdated: the records must be routed by a map of at least this version.
    Stale(MapVersion),
    /// The deadline has passed. The error would have permitted a retry.
    Late(Error),
    /// A retry cannot succeed, or is not allowed.
    Refused(Error),
}

/// The result of a request after all attempts.
#[derive(Debug)]
pub(crate) struct Put {
    /// How it ended.
    pub(crate) ended: Ended,
    /// An attempt ended with an unknown outcome, so the records may be stored although the request
    /// failed.
    pub(crate) doubtful: bool,
}

/// Stores `records`, whose keys belong to `shard`, in one log entry: all or none. Retries until the
/// time `until`.
pub(crate) async fn store(
    client: &Client,
    stream: &StreamDescription,
    shard: &Shard,
    records: &[&Record],
    until: Instant,
) -> Put {
    let options = client.options();
    let policy = if options.retry_unknown { Policy::Always } else { Policy::OnlyWithoutEffect };
    let mut retries = Retries::new(policy, options);
    let attempt_timeout = options.attempt_timeout + transfer(records);
    let mut attempt = 0;
    let mut doubtful = false;
    let mut errors = Asked::default();

    loop {
        // Send the put to the node that most likely leads the shard.
        let mut successor = None;
        let (asked, result) = match client.target(shard, attempt) {
            Ok((asked, node)) => {
                let rest = until.saturating_duration_since(Instant::now());
                let limits = Limits::new(policy, attempt_timeout, rest);
                let put = put_once(node, stream, shard, records, limits);

                // A paused leader never responds, so stop waiting once another node has replaced
                // it. That leaves the outcome unknown, so do it only if the put may be repeated.
                let result = match asked {
                    Some(silent) if policy == Policy::Always => tokio::select! {
                        biased;
                        result = put => result,
                        leader = successor_of(client, stream, shard, silent) => {
                            successor = Some(leader);
                            Err(Error::Unknown("no response, and the leader has changed".to_owned()))
                        }
                    },
                    _ => put.await,
                };
                (asked, result)
            }
            Err(error) => (None, Err(error)),
        };

        let error = match result {
            Ok(ended) => {
                if let Some(node) = asked {
                    client.maps().set_leader(shard.group, node);
                }
                return Put { ended, doubtful: false };
            }
            Err(error) => error,
        };

        // Learn from the failure which node to ask next.
        client.learn_leader(shard, asked, &error);
        if let Some(leader) = successor {
            client.maps().set_leader(shard.group, leader);
        } else {
            // This rare step is boxed, so that it does not enlarge the future of every put.
            Box::pin(follow_moves(client, &stream.name, shard, asked, attempt, &error)).await;
        }

        client.note(&mut errors, asked, &error);
        doubtful |= error.effect() == Effect::Unknown;
        tracing::debug!(%error, shard = %shard.id, attempt, "put refused");

        // With a newer map the records may belong to other shards, so the caller must route them.
        match error {
            Error::StaleMap(version) => return Put { ended: Ended::Stale(version), doubtful },
            Error::StreamNotFound(_) => client.maps().forget(stream),
            _ => {}
        }

        let ended = match client.pause(&mut retries, &error, until).await {
            Step::Again(_) => {
                attempt += 1;
                continue;
            }
            Step::GiveUp => Ended::Refused(errors.conclude(error)),
            Step::Late => Ended::Late(errors.conclude(error)),
        };
        return Put { ended, doubtful };
    }
}

/// The extra time for transmitting large records.
fn transfer(records: &[&Record]) -> Duration {
    let bytes: usize = records.iter().map(|record| record.bytes()).sum();
    let beyond = bytes.saturating_sub(BATCH_BYTES_TARGET).min(PUT_RECORDS_BYTES_MAX) as u32;
    Duration::from_secs(1) * beyond / LINE_BYTES_PER_SECOND
}

/// The deadlines of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    /// Deadline that the node gets.
    deadline: Duration,
    /// How long the client waits for the response.
    answer: Duration,
}

impl Limits {
    /// An attempt that can be retried gets only part of the remaining time, because the node may be
    /// paused. Any other attempt gets all of it.
    fn new(policy: Policy, attempt_timeout: Duration, rest: Duration) -> Limits {
        match policy {
            Policy::OnlyWithoutEffect => Limits { deadline: rest, answer: rest + ANSWER_GRACE },
            Policy::Always => {
                let grace = ANSWER_GRACE.min(attempt_timeout / 2);
                let deadline = rest.min(attempt_timeout - grace);
                Limits { deadline, answer: deadline + grace }
            }
        }
    }
}

/// One attempt at one node.
async fn put_once(
    node: Route,
    stream: &StreamDescription,
    shard: &Shard,
    records: &[&Record],
    limits: Limits,
) -> Result<Ended, Error> {
    let request = wire::PutRequest {
        stream: stream.name.to_string(),
        incarnation: stream.incarnation.0,
        map_version: stream.map.version().0,
        shard_index: shard.id.index(),
        group: shard.group.0,
        records: Vec::new(),
        deadline_ms: u32::try_from(limits.deadline.as_millis()).unwrap_or(u32::MAX).max(1),
        takes_part: false,
        throttles_new: false,
        transfer_ms: 0,
    };
    let request = Request::new(convert::Put::encode(&request, records));

    let mut node = Grpc::new(node).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    // A route is always ready.
    let call = node.unary(request, PathAndQuery::from_static(codec::PUT), codec::PutClient);
    let response = match timeout(limits.answer, call).await {
        Ok(response) => answer(response)?,
        Err(_) => return Err(Error::from_silence(limits.answer)),
    };

    accepted(response.refusal.clone())?;
    let numbers = numbers(&response, shard, records.len())?;
    Ok(Ended::Stored { numbers, is_busy: response.is_busy })
}

/// The sequence numbers in a response, one per record.
fn numbers(
    response: &wire::PutResponse,
    shard: &Shard,
    count: usize,
) -> Result<Vec<SequenceNumber>, Error> {
    let parse = |text: &String| {
        text.parse::<SequenceNumber>().map_err(|error| Error::Protocol(error.to_string()))
    };
    let numbers: Vec<SequenceNumber> = match response.sequence_numbers.as_slice() {
        // Consecutive numbers are sent as the first one alone.
        [] => {
            let first = parse(&response.first_sequence_number)?;
            let number = |counter| SequenceNumber { counter, ..first };
            (first.counter..).map(number).take(count).collect()
        }
        each => each.iter().map(parse).collect::<Result<_, _>>()?,
    };

    if numbers.len() != count {
        let what = format!(
            "{count} records were sent, but {} sequence numbers were returned",
            numbers.len()
        );
        return Err(Error::Protocol(what));
    }

    // An earlier attempt may have stored a record in an ancestor shard, which has a lower id. A
    // higher id is an error.
    match numbers.iter().find(|number| number.shard > shard.id) {
        Some(odd) => {
            Err(Error::Protocol(format!("sent to {}, but stored in {}", shard.id, odd.shard)))
        }
        None => Ok(numbers),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{GroupId, HashKeyRange, ShardId};

    fn shard() -> Shard {
        Shard {
            id: ShardId::from(3),
            group: GroupId(9),
            range: HashKeyRange::uniform(1)[0],
            creation_second: 1_790_000_000,
            parents: vec![ShardId::from(1)],
            replicas: vec![],
            closed_second: None,
        }
    }

    fn number(shard: u32, counter: u64) -> SequenceNumber {
        let start = SequenceNumber::start_of(ShardId::from(shard), 1_790_000_000);
        SequenceNumber { counter, ..start }
    }

    fn answered(first: &str, each: &[SequenceNumber]) -> wire::PutResponse {
        wire::PutResponse {
            first_sequence_number: first.to_owned(),
            sequence_numbers: each.iter().map(SequenceNumber::to_string).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn every_record_gets_its_number() {
        let first = answered(&number(3, 7).to_string(), &[]);
        let expected = vec![number(3, 7), number(3, 8), number(3, 9)];
        assert_eq!(numbers(&first, &shard(), 3), Ok(expected));
        let mixed = [number(1, 4), number(3, 7)];
        assert_eq!(numbers(&answered("", &mixed), &shard(), 2), Ok(mixed.to_vec()));
    }

    #[test]
    fn an_answer_that_cannot_be_is_not_believed() {
        for (answer, count) in [
            (answered("", &[]), 1),
            (answered("", &[number(3, 7)]), 2),
            (answered("", &[number(3, 7), number(4, 8)]), 2),
            (answered(&number(4, 7).to_string(), &[]), 1),
        ] {
            let numbers = numbers(&answer, &shard(), count);
            assert!(matches!(numbers, Err(Error::Protocol(_))), "{answer:?}");
        }
    }

    #[test]
    fn only_large_records_get_more_time() {
        let records = |bytes: usize| {
            let partition_key = tristream_proto::domain::PartitionKey::new("k").expect("a key");
            let data = vec![0; bytes].into();
            [Record { partition_key, explicit_hash_key: None, origin: None, data }]
        };
        let times =
            [0, 1 << 20, 6 << 20].map(|bytes| transfer(&records(bytes).each_ref()).as_millis());
        assert_eq!(times, [0, 0, 1_000]);
    }

    #[test]
    fn an_attempt_that_may_be_repeated_leaves_time_for_the_next() {
        let second = Duration::from_secs;
        let bold = Limits::new(Policy::Always, second(3), second(10));
        assert_eq!(bold, Limits { deadline: second(2), answer: second(3) });
        let last = Limits::new(Policy::Always, second(3), second(1));
        assert_eq!(last, Limits { deadline: second(1), answer: second(2) });
        let only = Limits::new(Policy::OnlyWithoutEffect, second(3), second(10));
        assert_eq!(only, Limits { deadline: second(10), answer: second(11) });
    }
}
