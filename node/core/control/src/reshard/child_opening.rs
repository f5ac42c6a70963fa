//! What passes from sealed parents to their children, and what a child still lacks. Pure.

use tristream_base::planted;
use tristream_proto::domain::{ShardId, Timestamp};
use tristream_state::shard::{Inherited, Opening, Sealed};

/// Computes the values with which the children open. They depend only on the parents' seals, so
/// every attempt gets the same result.
pub(super) fn opening(ends: &[(ShardId, Sealed)]) -> Opening {
    let seals = || ends.iter().map(|(_, sealed)| sealed);
    let closed_second = seals().map(|sealed| sealed.closed_second).max().unwrap_or_default();
    let last_arrival = seals().map(|sealed| sealed.last_arrival).max().unwrap_or(Timestamp(0));

    // The creation second is the leading field of a sequence number. One second more than the
    // parents' end makes all numbers of a child greater than all of its parents.
    let creation_second =
        if planted!(SameCreationSecond) { closed_second } else { closed_second + 1 };

    Opening {
        creation_second,
        last_arrival,
        parents: ends.iter().map(|(parent, sealed)| (*parent, sealed.end)).collect(),
    }
}

/// The index in `parent`'s log up to which the child has received that parent's dedupe window.
pub(super) fn reached(child: &Inherited, parent: ShardId) -> u64 {
    let of_parent = child.upto.iter().find(|(id, _)| *id == parent);
    of_parent.map_or(0, |(_, upto)| *upto)
}

/// Lists the parents whose dedupe window the child has not fully received, each with the index that
/// the child has reached. `ends` has the index of each parent's seal.
pub(super) fn missing(child: &Inherited, ends: &[(ShardId, u64)]) -> Vec<(ShardId, u64)> {
    if child.opened {
        return vec![];
    }

    let mut gaps = Vec::new();
    for &(parent, end) in ends {
        let received_upto = reached(child, parent);
        if received_upto < end {
            gaps.push((parent, received_upto));
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u32) -> ShardId {
        ShardId::from(index)
    }

    #[test]
    fn children_begin_behind_the_later_parent() {
        let ended = |closed_second, last_arrival, end| Sealed {
            closed_second,
            last_arrival: Timestamp(last_arrival),
            end,
        };
        let ends = [(id(3), ended(10, 9_900, 7)), (id(4), ended(12, 8_000, 5))];
        let both = Opening {
            creation_second: 13,
            last_arrival: Timestamp(9_900),
            parents: vec![(id(3), 7), (id(4), 5)],
        };
        assert_eq!(opening(&ends), both);
        assert_eq!(opening(&ends[..1]).creation_second, 11);
    }

    #[test]
    fn a_child_lacks_what_it_has_not_reached() {
        let ends = [(id(3), 7), (id(4), 5)];
        let lacks = |opened, upto: &[(u32, u64)]| {
            let upto = upto.iter().map(|&(parent, upto)| (id(parent), upto)).collect();
            missing(&Inherited { opened, upto }, &ends)
        };
        assert_eq!(lacks(false, &[]), [(id(3), 0), (id(4), 0)]);
        assert_eq!(lacks(false, &[(3, 6), (4, 5)]), [(id(3), 6)]);
        assert_eq!(lacks(false, &[(4, 4), (3, 8)]), [(id(4), 4)]);
        assert_eq!(lacks(false, &[(3, 7), (4, 5)]), []);
        assert_eq!(lacks(true, &[]), [], "whatever it says: it takes records");
    }
}
