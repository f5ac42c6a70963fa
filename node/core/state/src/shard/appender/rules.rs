//! The decisions of a shard's leader, as pure functions. Both the appender's task and the model
//! that checks resharding (docs/internals/model.md) call them.

use tristream_base::planted;
use tristream_proto::domain::SequenceNumber;

use crate::shard::machine::Closed;

/// What becomes of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice<E> {
    /// All its records were stored before, so the response has their existing sequence numbers.
    Answer,
    /// The put waits for the given entry, which is in flight and contains one of the put's records.
    Park(E),
    /// The put is refused, because the shard accepts no records.
    Refuse(Closed),
    /// The put's new records go into the next entry.
    Append,
}

/// Whether a new leader must wait. Until it has applied all entries of earlier terms, it knows
/// neither the last timestamp nor which calls were stored.
pub fn awaits_earlier_terms(has_applied_them: bool) -> bool {
    !has_applied_them && !planted!(LeaderNotReady)
}

/// Whether a leader must stop proposing, because it has proposed a seal whose outcome is not known
/// yet.
pub fn awaits_seal(is_in_flight: bool) -> bool {
    is_in_flight && !planted!(ProposesAfterSeal)
}

/// Decides what to do with a put. `known` has the sequence number of each record that was stored
/// before, if any was. `in_flight` finds an entry of this term that has one of the other records.
pub fn choose<E>(
    closed: Option<Closed>,
    known: Option<&[Option<SequenceNumber>]>,
    in_flight: impl FnOnce() -> Option<E>,
) -> Choice<E> {
    match closed {
        Some(Closed::Waiting) => Choice::Refuse(Closed::Waiting),
        _ if is_whole(known) => Choice::Answer,
        Some(Closed::Sealed) => Choice::Refuse(Closed::Sealed),
        None => match in_flight() {
            Some(entry) if !planted!(InFlightUnchecked) => Choice::Park(entry),
            _ => Choice::Append,
        },
    }
}

pub(super) fn is_whole(known: Option<&[Option<SequenceNumber>]>) -> bool {
    known.is_some_and(|known| known.iter().all(Option::is_some))
}
