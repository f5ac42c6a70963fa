//! The `ClientRequestToken`s of the transactions that have succeeded in the last ten minutes. Pure.
//!
//! A token is replicated as a call with the status [`STATUS`], whose body is the digest of the
//! request and then the response. An older node keeps it like any call, and never looks it up.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tristream_aws::Exception;
use tristream_tables::{Response, Token};

use super::CallId;

/// No response has this status.
pub(super) const STATUS: u16 = 0;
const LIFE_MS: u64 = 600_000;
/// Beyond this, the oldest tokens are forgotten early. SDKs give every transaction a token, so none
/// is refused.
const BYTES_MAX: usize = 8 << 20;
/// The memory that a token takes besides its body.
const TOKEN_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct Tokens {
    entries: BTreeMap<CallId, (u64, Response)>,
    /// Oldest first.
    order: VecDeque<CallId>,
    pub(super) bytes: usize,
}

/// What is remembered of a transaction that has succeeded.
pub(super) fn entry(token: Token, response: &Response) -> Response {
    Response { status: STATUS, body: [&token.digest[..], &response.body].concat().into() }
}

/// The response to a transaction whose token has this entry.
pub(super) fn repeat(token: Token, entry: &Response) -> Response {
    match entry.body.strip_prefix(&token.digest[..]) {
        Some(body) => Response { status: 200, body: Bytes::copy_from_slice(body) },
        None => {
            let why = "Another transaction has used this ClientRequestToken in the last 10 minutes. \
                       This one had no effect; send it with a new token.";
            Exception::new("IdempotentParameterMismatchException")
                .with_message_in("Message", why)
                .into()
        }
    }
}

impl Tokens {
    pub(super) fn get(&self, id: CallId, now_ms: u64) -> Option<&Response> {
        let (time_ms, entry) = self.entries.get(&id)?;
        (now_ms.saturating_sub(*time_ms) <= LIFE_MS).then_some(entry)
    }

    /// Must follow [`Tokens::forget`], which removes an expired use of the same token.
    pub(super) fn add(&mut self, id: CallId, time_ms: u64, entry: Response) {
        self.bytes += TOKEN_BYTES + entry.body.len();
        match self.entries.insert(id, (time_ms, entry)) {
            Some((_, former)) => self.bytes -= TOKEN_BYTES + former.body.len(),
            None => self.order.push_back(id),
        }
    }

    pub(super) fn forget(&mut self, now_ms: u64) {
        while let Some(&id) = self.order.front()
            && (self.bytes > BYTES_MAX || self.get(id, now_ms).is_none())
        {
            self.order.pop_front();
            self.bytes -= self.entries.remove(&id).map_or(0, |it| TOKEN_BYTES + it.1.body.len());
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (u64, CallId, &Response)> {
        self.order.iter().filter_map(|id| self.entries.get(id).map(|it| (it.0, *id, &it.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table_group::batch::Call;
    use crate::table_group::calls::Calls;

    #[test]
    fn a_token_lasts_ten_minutes_across_checkpoints_within_bounded_memory() {
        let id = |n| CallId([n; 16]);
        let entry = Response { status: STATUS, body: vec![0; BYTES_MAX / 4].into() };
        let mut first = Calls::default();
        let mut calls = Calls::default();
        first.add(&[Call::new(id(0), &entry)], 5).unwrap();
        first.add(&[], 300_000).unwrap();
        calls.add(&Vec::from_iter(first.all(300_000)), 300_000).unwrap();
        assert!(calls.token(id(0), 600_005).is_some());
        assert!(calls.token(id(0), 600_006).is_none());
        for n in 0..10 {
            calls.add(&[Call::new(id(n), &entry)], 700_000).unwrap();
        }
        calls.add(&[], 700_000).unwrap();
        assert!(calls.bytes() <= BYTES_MAX);
        assert!(calls.token(id(9), 700_000).is_some());
        calls.add(&[], 1_300_001).unwrap();
        assert_eq!(calls.bytes(), 0);
    }
}
