//! The identity of a call, by which a shard recognises a put that a client sends again
//! (docs/guides/deduplication.md).
//!
//! An AWS SDK gives each call an invocation id and sends it with every attempt. Invariant: two
//! requests have the same id exactly when caller, stream incarnation, invocation id, operation and
//! body are the same; a request without an invocation id gets a random one. Must not know HTTP.

use bytes::Bytes;
use tristream_base::offload;
use tristream_proto::domain::{CallId, FirstAttempt, Incarnation, Origin, Record};

use super::Api;
use crate::services::Caller;

/// A longer invocation id counts as none. SDKs send a UUID: 36 characters.
const INVOCATION_BYTES_MAX: usize = 256;
/// A larger body is hashed off the runtime's threads: SHA-256 takes 0.6 ms per MiB with the
/// processor's own instructions and 3 ms without (measured), up to 8 or 40 ms for a full
/// PutRecords.
const HASH_HERE_BYTES_MAX: usize = 1 << 20;

/// What distinguishes the calls of clients.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// See [`Caller::signer`].
    pub caller: String,
    /// The client's id of the call, if it sends one.
    pub invocation: Option<String>,
    /// See [`Caller::first_attempt`].
    pub first_attempt: Option<FirstAttempt>,
    /// The body as it came: attempts of one call repeat it byte by byte.
    pub body: Bytes,
}

impl Call {
    /// The call that a request with this body is an attempt of.
    pub fn new(caller: Caller<'_>, body: Bytes) -> Call {
        Call {
            caller: caller.signer.to_owned(),
            invocation: caller.call_id.map(str::to_owned),
            first_attempt: caller.first_attempt,
            body,
        }
    }

    /// The call's id: the same on every node and in every attempt. Random when the client sends no
    /// invocation id, or `deduplicate` is off.
    async fn id(self, api: &Api, operation: &str, stream: Incarnation) -> CallId {
        let is_deduplicated = self.is_deduplicated(api);
        let Call { caller, invocation, body, .. } = self;
        let mint = || CallId::minted(api.entropy.u64(), api.entropy.u64());
        let invocation = match invocation {
            Some(invocation) if is_deduplicated => invocation,
            _ => return mint(),
        };
        // No operation's name has a slash, so no other pair gives the same text.
        let invocation = format!("{operation}/{invocation}");
        let is_small = body.len() <= HASH_HERE_BYTES_MAX;
        let hash = move || CallId::of_invocation(&caller, stream, &invocation, &body);
        if is_small {
            return hash();
        }
        offload::run(hash).await.unwrap_or_else(|_| mint())
    }

    /// The ID of a call that changes a stream, if its retries are to be recognized.
    pub(super) async fn id_of_change(self, api: &Api, operation: &str) -> Option<CallId> {
        if !self.is_deduplicated(api) {
            return None;
        }

        // The body names the stream only within the caller's account and region.
        let operation = format!("{operation} {} {}", api.account, api.region);
        Some(self.id(api, &operation, Incarnation(0)).await)
    }

    /// Marks each record with the call and its place in it.
    pub(super) async fn mark(
        self,
        api: &Api,
        operation: &str,
        stream: Incarnation,
        records: &mut [Record],
    ) {
        let first_attempt = if self.is_deduplicated(api) { self.first_attempt } else { None };
        let call = self.id(api, operation, stream).await;
        for (ordinal, record) in (0..).zip(records) {
            record.origin = Some(Origin { call, ordinal, first_attempt });
        }
    }

    /// Whether the shards recognize another attempt of this call.
    pub(super) fn is_deduplicated(&self, api: &Api) -> bool {
        let is_valid = |id: &String| (1..=INVOCATION_BYTES_MAX).contains(&id.len());
        api.deduplicate && self.invocation.as_ref().is_some_and(is_valid)
    }
}
