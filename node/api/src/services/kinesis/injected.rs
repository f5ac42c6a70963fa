//! The injected faults that an application sees: errors, a PutRecords that fails in part, slow or
//! lost responses, and the responses that only AWS gives.
//!
//! Invariants: only calls that are permitted meet a fault; a call or record that gets an injected
//! error was not carried out by that attempt, and a throttled record by no attempt; a fault counts
//! a hit only if it changes what the client gets. Must not know who injects faults.

use std::time::Duration;

use futures::future::BoxFuture;
use tristream_base::faults::{CallFault, Faults};
use tristream_faults::Kind;
use tristream_proto::domain::{HashKey, Record, ShardId, Timestamp};
use tristream_router as router;

use super::access::Named;
use super::attempt::{Attempt, Outcomes, is_put};
use super::{Api, Call, Error, Operation, Reply, Stream};
use crate::services::Request;

const REASON: &str = "This error was injected: see `tristream fault list`.";

tokio::task_local! {
    /// Set while a call to a stream with faults runs.
    static FAULTS: Faults;
}

/// Marks a response that must not be sent.
#[derive(Clone)]
pub(crate) struct LostResponse;

/// What happens to a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Sent,
    Lost,
}

/// The faults that one call may meet.
pub(super) struct Injected<'a> {
    faults: &'a Faults,
    api: &'a Api,
    operation: &'static str,
    stream: Stream,
    /// The shard of its iterator.
    shard: Option<ShardId>,
}

impl<'a> Injected<'a> {
    /// `None` unless such faults are active and the call names a stream.
    pub(super) fn of(
        request: &Request<'a>,
        api: &'a Api,
        operation: Operation,
        named: &Named,
    ) -> Option<Injected<'a>> {
        let faults = request.parts.extensions.get::<Faults>()?;
        let stream = named.stream(operation, api)?.find(&api.streams.watch_view().borrow())?;
        Some(Injected { faults, api, operation: operation.name(), stream, shard: named.shard(api) })
    }

    /// The error that takes the place of the operation. Only the shards can throttle a retried put.
    pub(super) fn refusal(&self, attempt: &mut Attempt) -> Option<Error> {
        let (fault, error) = self.error()?;
        let is_retried_put = attempt.others.is_retry && is_put(self.operation);
        if is_retried_put && matches!(error, Error::Throttled { .. }) {
            attempt.throttle = Some(fault);
            return None;
        }
        fault.count_hit();
        Some(error)
    }

    /// Runs the operation.
    pub(super) async fn run(
        &self,
        work: BoxFuture<'_, Result<Reply, Error>>,
    ) -> Result<Reply, Error> {
        let reply = FAULTS.scope(self.faults.clone(), work).await;
        if let Some(fault) = self.choose(Kind::SlowResponse) {
            fault.count_hit();
            Box::pin(fault.delay()).await;
        }
        reply
    }

    /// Decides whether the response with this reply is lost, and counts the hit of the fault that
    /// the client will notice.
    pub(super) fn finish(&self, attempt: &Attempt, reply: &Result<Reply, Error>) -> Delivery {
        let may_be_lost = reply.is_ok() && is_put(self.operation);
        if may_be_lost && let Some(fault) = self.choose(Kind::LostResponse) {
            fault.count_hit();
            return Delivery::Lost;
        }

        // Any other error of the call hides the throttled records.
        let shows_records = matches!(reply, Ok(_) | Err(Error::Throttled { .. }));
        if shows_records && let Some(fault) = &attempt.throttled_by {
            fault.count_hit();
        }
        Delivery::Sent
    }

    fn choose(&self, kind: Kind) -> Option<CallFault> {
        self.stream.name.choose_fault(self.faults, kind, self.shard, None)
    }

    fn error(&self) -> Option<(CallFault, Error)> {
        if let Some(fault) = self.choose(Kind::Unavailable) {
            return Some((fault, Error::Unavailable(REASON.to_owned())));
        }
        if let Some(fault) = self.choose(Kind::InternalError) {
            return Some((fault, Error::Unknown(REASON.to_owned())));
        }
        if let Some(fault) = self.choose(Kind::Throttle) {
            return Some((fault, self.throttled()?));
        }
        if self.operation != "GetRecords" {
            return None;
        }
        Some((self.choose(Kind::ExpiredIterator)?, self.expired()))
    }

    fn throttled(&self) -> Option<Error> {
        let stream = self.stream.name.clone();
        let account = self.api.account.clone();
        let shard = self.stream.map.open().next()?.id;
        Some(match self.operation {
            "GetRecords" => Error::ReadThrottled { shard, stream, account },
            "PutRecord" | "PutRecords" | "GetShardIterator" => {
                Error::Throttled { shard, stream, account }
            }
            _ => Error::LimitExceeded(format!(
                "Rate exceeded for stream {stream} under account {account}."
            )),
        })
    }

    fn expired(&self) -> Error {
        let now = self.api.clock.now();
        let life = self.api.iterator_life;
        let age = (life + Duration::from_secs(1)).as_millis() as u64;
        Error::IteratorExpired { issued: Timestamp(now.0.saturating_sub(age)), now, life }
    }
}

/// The fault of this kind that the running call meets, if any. Its caller counts the hit.
pub(super) fn meet(stream: &Stream, kind: Kind, shard: Option<ShardId>) -> Option<CallFault> {
    FAULTS.try_with(|faults| stream.name.choose_fault(faults, kind, shard, None)).ok().flatten()
}

/// The fault that makes a PutRecords fail in part, with its kind. The call's ID decides, so that
/// its attempts agree.
pub(super) fn partial_put(stream: &Stream, records: &[Record]) -> Option<(Kind, CallFault)> {
    let choose = |faults: &Faults| {
        let draw = HashKey::spread(records.get(1)?.origin?).0 as u32;
        let draw = f64::from(draw) / (f64::from(u32::MAX) + 1.0);
        [Kind::PartialPut, Kind::FailedRecords].into_iter().find_map(|kind| {
            Some((kind, stream.name.choose_fault(faults, kind, None, Some(draw))?))
        })
    };
    FAULTS.try_with(choose).ok().flatten()
}

/// Gives the records that [`put_half`] has throttled an internal failure instead.
pub(super) fn fail_throttled(outcomes: &mut Outcomes) {
    for outcome in outcomes.iter_mut().skip(1).step_by(2) {
        if matches!(outcome, Err(router::Error::Throttled(_))) {
            *outcome = Err(router::Error::Unknown(REASON.to_owned()));
        }
    }
}

/// Stores the records that were stored once more, as a call of their own.
pub(super) async fn put_copies(
    api: &Api,
    stream: &Stream,
    mut records: Vec<Record>,
    outcomes: &Outcomes,
    fault: CallFault,
) {
    let mut outcomes = outcomes.iter();
    records.retain(|_| outcomes.next().is_some_and(Result::is_ok));
    if records.is_empty() {
        return;
    }

    Call::default().mark(api, "PutRecords", stream.incarnation, &mut records).await;
    let copies = api.streams.put(stream, records, api.put_deadline).await;
    if copies.iter().any(Result::is_ok) {
        fault.count_hit();
    }
}

/// Throttles every second record, and puts the others.
pub(super) async fn put_half(
    api: &Api,
    stream: &Stream,
    mut records: Vec<Record>,
    attempt: &mut Attempt,
    fault: CallFault,
) -> Outcomes {
    let is_odd = |record: &mut Record| record.origin.is_some_and(|it| it.ordinal % 2 == 1);
    let withheld = records.extract_if(.., is_odd).collect();
    let mut outcomes = attempt.put(api, stream, records).await;

    attempt.throttle = Some(fault);
    for (at, outcome) in attempt.put(api, stream, withheld).await.into_iter().enumerate() {
        outcomes.insert(2 * at + 1, outcome);
    }
    outcomes
}
