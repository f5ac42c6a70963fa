//! One attempt of a call on its way to the shards.
//!
//! Invariant: a retried put is told that nothing was stored only by shards that have looked for its
//! earlier attempts. Must not know how they look.

use tristream_aws::Exception;
use tristream_base::faults::CallFault;
use tristream_proto::domain::{Record, SequenceNumber};
use tristream_router as router;

use super::{Api, Call, Stream, put};
use crate::services::Attempts;

/// Whether this operation of Kinesis stores records.
pub(super) fn is_put(operation: &str) -> bool {
    matches!(operation, "PutRecord" | "PutRecords")
}

/// What the shards have responded for each record.
pub(super) type Outcomes = Vec<Result<SequenceNumber, router::Error>>;

/// One attempt of a call.
pub(super) struct Attempt {
    pub(super) call: Call,
    pub(super) others: Attempts,
    /// The injected fault that throttles the records that no earlier attempt has stored.
    pub(super) throttle: Option<CallFault>,
    /// The injected fault that has throttled a record.
    pub(super) throttled_by: Option<CallFault>,
    has_reached_shards: bool,
}

impl Attempt {
    pub(super) fn new(api: &Api, call: Call, others: Attempts) -> Attempt {
        let others = if call.is_deduplicated(api) { others } else { Attempts::default() };
        Attempt { call, others, throttle: None, throttled_by: None, has_reached_shards: false }
    }

    /// Gives the records their call's ID, and their shards if the stream distributes them.
    pub(super) async fn mark(
        &mut self,
        api: &Api,
        operation: &str,
        stream: &Stream,
        records: &mut [Record],
    ) {
        std::mem::take(&mut self.call).mark(api, operation, stream.incarnation, records).await;
        put::distribute(stream, records);
    }

    /// Sends records to their shards.
    pub(super) async fn put(
        &mut self,
        api: &Api,
        stream: &Stream,
        records: Vec<Record>,
    ) -> Outcomes {
        self.has_reached_shards = true;
        let deadline = api.put_deadline;
        let throttles = self.throttle.is_some();
        let outcomes = if self.others.is_retry {
            api.streams.put_again(stream, records, deadline, throttles).await
        } else if throttles {
            let refusal = router::Error::Throttled("by an injected fault".to_owned());
            vec![Err(refusal); records.len()]
        } else {
            api.streams.put(stream, records, deadline).await
        };

        let is_throttled = |outcome: &_| matches!(outcome, Err(router::Error::Throttled(_)));
        if throttles && outcomes.iter().any(is_throttled) {
            self.throttled_by.clone_from(&self.throttle);
        }
        outcomes
    }

    /// The error of the call, if this attempt has ended with `exception`.
    pub(super) fn failure(&self, exception: Exception) -> Exception {
        if self.has_reached_shards { exception } else { self.others.refusal(exception) }
    }
}
