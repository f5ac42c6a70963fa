//! Compares two lists of the nodes that a cluster has admitted since its founding. Pure.
//!
//! A list only grows, so it identifies the history of the metadata. An ordinary admission takes the
//! next free id, whereas a recovery skips ids. The list therefore also shows every recovery,
//! including those of release 0.8.0, which has no other mark.

use serde::Deserialize;

use super::NodeId;

/// How far an ordinary id can lie above all earlier ones in the list. The list lacks the three
/// founders.
const ORDINARY_STEP_MAX: u64 = 3;

/// A node that was admitted, as the metadata stores it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Admission {
    /// Its id.
    pub node: NodeId,
    /// The nonce of its data directory.
    pub nonce: String,
    /// The node whose place it has taken.
    #[serde(default)]
    pub replaces: Option<NodeId>,
}

/// Whether `list` shows a recovery that `other` does not.
pub fn has_further_recovery(list: &[Admission], other: &[Admission]) -> bool {
    let shared = list.iter().zip(other).take_while(|(one, other)| one == other).count();
    (shared..list.len()).any(|at| {
        let Admission { node, replaces, .. } = &list[at];
        let before = list[..at].last();
        let newest = replaces.map(|lost| before.map_or(lost, |before| before.node.max(lost)));
        newest.is_some_and(|newest| node.0 > newest.0 + ORDINARY_STEP_MAX)
    })
}
