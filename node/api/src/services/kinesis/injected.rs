//! The injected faults that an application sees: errors, a PutRecords that fails in part, and slow
//! or lost responses.
//!
//! Invariants: only calls that are permitted meet a fault; a call or record that gets an injected
//! error was not carried out by that attempt, and a throttled record by no attempt. Must not know
//! who injects faults.

use std::time::Duration;

use futures::future::BoxFuture;
use tristream_base::faults::{Faults, LocalKind};
use tristream_proto::domain::{HashKey, Record, Timestamp};

use super::access::Named;
use super::attempt::{Attempt, Outcomes, is_put};
use super::{Api, Error, Operation, Reply, Stream};
use crate::services::Request;

const REASON: &str = "This error was injected: see `tristream fault list`.";

tokio::task_local! {
    /// Set while a call to a stream with faults runs.
    static FAULTS: Faults;
}

/// Marks a response that must not be sent.
#[derive(Clone)]
pub(crate) struct LostResponse;

/// The faults that one call may meet.
pub(super) struct Injected<'a> {
    faults: &'a Faults,
    api: &'a Api,
    operation: &'static str,
    stream: Stream,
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
        Some(Injected { faults, api, operation: operation.name(), stream })
    }

    /// The error that takes the place of the operation. Only the shards can throttle a retried put.
    pub(super) fn refusal(&self, attempt: &mut Attempt) -> Option<Error> {
        let error = self.error()?;
        attempt.is_throttled = attempt.others.is_retry && matches!(error, Error::Throttled { .. });
        (!attempt.is_throttled).then_some(error)
    }

    /// Runs the operation.
    pub(super) async fn run(
        &self,
        work: BoxFuture<'_, Result<Reply, Error>>,
    ) -> Result<Reply, Error> {
        let reply = FAULTS.scope(self.faults.clone(), work).await;
        Box::pin(self.stream.name.delay_response(self.faults)).await;
        reply
    }

    /// Whether the response to this successful call is lost.
    pub(super) fn loses_response(&self) -> bool {
        is_put(self.operation) && self.meets(LocalKind::LostResponse)
    }

    fn meets(&self, kind: LocalKind) -> bool {
        self.stream.name.meets(self.faults, kind, None)
    }

    fn error(&self) -> Option<Error> {
        if self.meets(LocalKind::Unavailable) {
            Some(Error::Unavailable(REASON.to_owned()))
        } else if self.meets(LocalKind::InternalError) {
            Some(Error::Unknown(REASON.to_owned()))
        } else if self.meets(LocalKind::Throttle) {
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
        } else if self.operation == "GetRecords" && self.meets(LocalKind::ExpiredIterator) {
            let now = self.api.clock.now();
            let life = self.api.iterator_life;
            let age = (life + Duration::from_secs(1)).as_millis() as u64;
            Some(Error::IteratorExpired { issued: Timestamp(now.0.saturating_sub(age)), now, life })
        } else {
            None
        }
    }
}

/// Whether a fault makes a PutRecords fail in part. The call's ID decides, so that its attempts
/// agree.
pub(super) fn fails_in_part(stream: &Stream, records: &[Record]) -> bool {
    let meets = |faults: &Faults| {
        let draw = HashKey::spread(records.get(1)?.origin?).0 as u32;
        let draw = f64::from(draw) / (f64::from(u32::MAX) + 1.0);
        Some(stream.name.meets(faults, LocalKind::PartialPut, Some(draw)))
    };
    FAULTS.try_with(meets) == Ok(Some(true))
}

/// Throttles every second record, and puts the others.
pub(super) async fn put_half(
    api: &Api,
    stream: &Stream,
    mut records: Vec<Record>,
    attempt: &mut Attempt,
) -> Outcomes {
    let is_odd = |record: &mut Record| record.origin.is_some_and(|it| it.ordinal % 2 == 1);
    let withheld = records.extract_if(.., is_odd).collect();
    let mut outcomes = attempt.put(api, stream, records).await;
    attempt.is_throttled = true;
    for (at, outcome) in attempt.put(api, stream, withheld).await.into_iter().enumerate() {
        outcomes.insert(2 * at + 1, outcome);
    }
    attempt.is_throttled = false;
    outcomes
}
