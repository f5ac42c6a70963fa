//! The responses to recent writes, by which a repeated call is recognized. Pure.
//!
//! Invariant: a call is remembered for 60 seconds, or under pressure for at least
//! [`REMEMBERED_MIN`]. Instead of forgetting one earlier, the leader refuses new ones. Must not
//! know what a call does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tristream_base::planted;
use tristream_proto::domain::FirstAttempt;
use tristream_tables::{Call, Response};

use super::batch;
use super::tokens::{self, Tokens};

/// How long a call is remembered under any load.
pub(crate) const REMEMBERED_MIN: Duration = Duration::from_secs(10);
const REMEMBERED_MS: u64 = 60_000;
const BYTES_MAX: usize = 32 << 20;
/// Further memory for small responses, so that one application's large ones do not hold up the
/// checkpoints of others.
const RESERVE_BYTES: usize = 8 << 20;
/// The memory that a call takes besides the body of its response.
const CALL_BYTES: usize = 128;

/// Identifies all attempts of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub [u8; 16]);

impl CallId {
    /// The id of a call that its sender knows as `name`. Calls that differ in anything else get
    /// different ids.
    pub fn of(call: &Call, name: &[u8]) -> CallId {
        let Call { account, region, operation, body, is_internal } = call;
        let mut hash = Sha256::new_with_prefix([u8::from(*is_internal)]);
        for part in [account.as_bytes(), region.as_bytes(), operation.as_bytes(), name, body] {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let hash = hash.finalize();
        CallId(std::array::from_fn(|at| hash[at]))
    }
}

/// One request of a call.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The call.
    pub call: CallId,
    /// Set if the request says that it is the call's first attempt.
    pub first_attempt: Option<FirstAttempt>,
}

/// What is remembered of a call.
#[derive(Clone, Debug)]
pub(super) struct Remembered {
    pub(super) response: Response,
    /// The first attempt that the call's ID belongs to, once one has arrived.
    pub(super) first_attempt: Option<FirstAttempt>,
}

/// What is known about an attempt.
pub(super) enum Lookup<'a> {
    /// It repeats the call with this ID, which had this response.
    Repeats(CallId, &'a Response),
    /// It is a first attempt whose retry has arrived before it, and had this response. Only one
    /// first attempt can be that retry's original, so the call must be remembered with its mark.
    Unclaimed(&'a Response),
    /// It is a new call, and is to be remembered as this attempt.
    New(Attempt),
}

impl Attempt {
    /// Clients can repeat their IDs. An ID therefore belongs to the first request that was marked
    /// as a first attempt, and to all retries. Any other first attempt is a call of its own.
    pub(super) fn look_up<'a>(self, find: impl Fn(CallId) -> Option<&'a Remembered>) -> Lookup<'a> {
        let found = find(self.call);
        let Some(mark) = self.first_attempt else {
            return found.map_or(Lookup::New(self), |it| Lookup::Repeats(self.call, &it.response));
        };

        // The node may be repeating a request that has already run as a call of its own.
        let own = CallId(mark.own_id(self.call.0));
        if let Some(found) = find(own) {
            return Lookup::Repeats(own, &found.response);
        }

        let Some(found) = found else { return Lookup::New(self) };
        match found.first_attempt {
            None => Lookup::Unclaimed(&found.response),
            Some(owner) if owner == mark => Lookup::Repeats(self.call, &found.response),
            Some(_) => Lookup::New(Attempt { call: own, first_attempt: None }),
        }
    }
}

/// The remembered calls.
#[derive(Default)]
pub(super) struct Calls {
    responses: BTreeMap<CallId, Remembered>,
    /// The time of each call, oldest first.
    times_ms: VecDeque<(u64, CallId)>,
    bytes: usize,
    tokens: Tokens,
}

fn cost(call: &Remembered) -> usize {
    CALL_BYTES + call.response.body.len()
}

impl Calls {
    pub(super) fn get(&self, id: CallId) -> Option<&Remembered> {
        let call = self.responses.get(&id)?;
        if planted!(ForgottenCall) { None } else { Some(call) }
    }

    pub(super) fn token(&self, id: CallId, now_ms: u64) -> Option<&Response> {
        let response = self.tokens.get(id, now_ms)?;
        if planted!(ForgottenCall) { None } else { Some(response) }
    }

    /// Remembers the calls of a batch, and forgets those that are old at its time.
    pub(super) fn add(&mut self, calls: &[batch::Call], now_ms: u64) -> Result<(), &'static str> {
        self.tokens.forget(now_ms);
        for call in calls {
            let id = CallId(call.id[..].try_into().map_err(|_| "a call has an invalid id")?);
            let status = call.status.try_into().map_err(|_| "a call has an invalid status")?;
            // A slice would keep the whole buffer of its entry alive.
            let response = Response { status, body: Bytes::copy_from_slice(&call.body) };
            if status == tokens::STATUS {
                self.tokens.add(id, now_ms.saturating_sub(call.age_ms), response);
                continue;
            }

            let first_attempt = FirstAttempt::decode(call.first_attempt);
            let remembered = Remembered { response, first_attempt };
            self.bytes += cost(&remembered);
            match self.responses.insert(id, remembered) {
                Some(former) => self.bytes -= cost(&former),
                None => self.times_ms.push_back((now_ms.saturating_sub(call.age_ms), id)),
            }
        }
        let (count, bytes) = self.after_forgetting(now_ms);
        self.times_ms.drain(..count).for_each(|(_, id)| drop(self.responses.remove(&id)));
        self.bytes = bytes;
        Ok(())
    }

    /// Whether only the reserve is left at this time.
    pub(super) fn is_full(&self, now_ms: u64) -> bool {
        self.after_forgetting(now_ms).1 > BYTES_MAX
    }

    /// Whether a small response can still be remembered.
    pub(super) fn has_reserve(&self, now_ms: u64) -> bool {
        self.after_forgetting(now_ms).1 <= BYTES_MAX + RESERVE_BYTES
    }

    /// How many of the oldest calls are forgotten at this time, and the bytes of the others.
    fn after_forgetting(&self, now_ms: u64) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = self.bytes;
        for (time_ms, id) in &self.times_ms {
            let kept_ms =
                if bytes > BYTES_MAX { REMEMBERED_MIN.as_millis() as u64 } else { REMEMBERED_MS };
            if now_ms.saturating_sub(*time_ms) <= kept_ms {
                break;
            }
            count += 1;
            bytes -= self.responses.get(id).map_or(0, cost);
        }
        (count, bytes)
    }

    /// All calls, for a checkpoint.
    pub(super) fn all(&self, now_ms: u64) -> impl Iterator<Item = batch::Call> {
        let tokens = self.tokens.all().map(|(time_ms, id, it)| (time_ms, batch::Call::new(id, it)));
        let calls = self.times_ms.iter().filter_map(|(time_ms, id)| {
            Some((*time_ms, batch::Call::of(*id, self.responses.get(id)?)))
        });
        tokens.chain(calls).map(move |(time_ms, call)| batch::Call {
            age_ms: now_ms.saturating_sub(time_ms),
            ..call
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.tokens.bytes
    }
}

impl batch::Call {
    pub(super) fn new(id: CallId, response: &Response) -> batch::Call {
        let id = Bytes::copy_from_slice(&id.0);
        let body = response.body.clone();
        batch::Call { id, status: response.status.into(), body, age_ms: 0, first_attempt: 0 }
    }

    pub(super) fn of(id: CallId, call: &Remembered) -> batch::Call {
        let first_attempt = FirstAttempt::encode(call.first_attempt);
        batch::Call { first_attempt, ..batch::Call::new(id, &call.response) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(id: u8, bytes: usize) -> batch::Call {
        batch::Call::new(CallId([id; 16]), &Response { status: 200, body: vec![0; bytes].into() })
    }

    fn known(calls: &Calls) -> Vec<u8> {
        (0..10).filter(|id| calls.get(CallId([*id; 16])).is_some()).collect()
    }

    #[test]
    fn a_call_is_remembered_for_a_minute() {
        let mut calls = Calls::default();
        calls.add(&[call(1, 2)], 1_000).unwrap();
        calls.add(&[call(2, 2)], 61_000).unwrap();
        assert_eq!(known(&calls), [1, 2]);
        calls.add(&[], 61_001).unwrap();
        assert_eq!((known(&calls), calls.bytes()), (vec![2], CALL_BYTES + 2));
    }

    #[test]
    fn a_full_memory_refuses_calls_instead_of_forgetting_recent_ones() {
        let mut calls = Calls::default();
        calls.add(&[call(1, BYTES_MAX / 2), call(2, 2)], 0).unwrap();
        assert!(!calls.is_full(0));
        calls.add(&[call(3, BYTES_MAX / 2)], 10_000).unwrap();
        assert!(calls.is_full(10_000));
        assert!(!calls.is_full(10_001));
        assert_eq!(known(&calls), [1, 2, 3]);
        calls.add(&[], 10_001).unwrap();
        assert_eq!(known(&calls), [2, 3], "it forgets no more than it must");
    }

    #[test]
    fn calls_that_differ_in_any_part_have_different_ids() {
        let changes: [fn(&mut Call); 6] = [
            |_| {},
            |call| call.account.push('x'),
            |call| call.region.push('x'),
            |call| call.operation.push('x'),
            |call| call.body = "x".into(),
            |call| call.is_internal = true,
        ];
        let ids = changes.iter().flat_map(|change| {
            let mut call = Call::default();
            change(&mut call);
            [CallId::of(&call, b""), CallId::of(&call, b"x")]
        });
        assert_eq!(ids.collect::<std::collections::BTreeSet<_>>().len(), 12);
    }
}
