//! Which call a record came in with, so that a shard stores a put once that is sent again
//! (docs/guides/deduplication.md).
//!
//! A producer that got no answer sends the same call again. A call's id and a record's place in it
//! stay the same through every attempt, every router and every reshard. Copies of one process can
//! draw the same id, so a request that says that it is a first attempt also gets a random mark.
//! Must not know how shards remember calls.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Incarnation;

/// A call: the same in all of its attempts. Another call has it only if clients repeat their ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CallId(pub [u8; 16]);

impl CallId {
    /// The id of a call that `caller` made through an AWS SDK, which named it `invocation`: SHA-256
    /// of the arguments, cut to 128 bits. Another body under the same invocation is another call.
    pub fn of_invocation(
        caller: &str,
        stream: Incarnation,
        invocation: &str,
        body: &[u8],
    ) -> CallId {
        let mut hash = Sha256::new();
        for part in [caller.as_bytes(), &stream.0.to_be_bytes(), invocation.as_bytes()] {
            // With the lengths, no two lists of parts give the same bytes.
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        hash.update(body);
        let digest: [u8; 32] = hash.finalize().into();
        let mut id = [0; 16];
        id.copy_from_slice(&digest[..16]);
        CallId(id)
    }

    /// An id made of 128 random bits.
    pub fn minted(high: u64, low: u64) -> CallId {
        CallId((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
    }
}

impl fmt::Debug for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Marks one request that is the first attempt of its call. The node that receives the request
/// draws the mark, and keeps it when it repeats the request. Two marks mean two calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FirstAttempt(NonZeroU64);

impl FirstAttempt {
    /// A mark made of 64 random bits.
    pub fn minted(bits: u64) -> FirstAttempt {
        FirstAttempt(NonZeroU64::new(bits).unwrap_or(NonZeroU64::MIN))
    }

    /// Reads a mark as messages and files have it, where 0 stands for none.
    pub fn decode(number: u64) -> Option<FirstAttempt> {
        NonZeroU64::new(number).map(FirstAttempt)
    }

    /// The inverse of [`FirstAttempt::decode`].
    pub fn encode(mark: Option<FirstAttempt>) -> u64 {
        mark.map_or(0, |mark| mark.0.get())
    }

    /// The id under which this request is remembered if another first attempt already has `id`.
    pub fn own_id(self, id: [u8; 16]) -> [u8; 16] {
        (u128::from_be_bytes(id) ^ u128::from(self.0.get())).to_be_bytes()
    }
}

/// A record's place: which call, and which record of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The call.
    pub call: CallId,
    /// Place among the call's records, from 0.
    pub ordinal: u16,
    /// Set if the request says that it is the call's first attempt.
    pub first_attempt: Option<FirstAttempt>,
}

impl Origin {
    /// The origin of a record whose request may be any attempt of the call.
    pub const fn new(call: CallId, ordinal: u16) -> Origin {
        Origin { call, ordinal, first_attempt: None }
    }

    /// The call and the place in it, without the mark of a first attempt.
    pub fn unmarked(self) -> Origin {
        Origin::new(self.call, self.ordinal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_tells_calls_apart() {
        let id = |caller, stream, invocation, body: &str| {
            CallId::of_invocation(caller, Incarnation(stream), invocation, body.as_bytes())
        };
        let first = id("a", 1, "x", "body");
        assert_eq!(first, id("a", 1, "x", "body"));
        for other in [
            id("b", 1, "x", "body"),
            id("a", 2, "x", "body"),
            id("a", 1, "y", "body"),
            id("a", 1, "x", "another"),
            id("a", 1, "xb", "ody"),
        ] {
            assert_ne!(first, other);
        }
    }
}
