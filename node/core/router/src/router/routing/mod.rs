//! Finds the leader of a group and calls it, on this node or one hop away.
//!
//! Invariant: a forwarded request is never forwarded again.
//!
//! | file | job |
//! |---|---|
//! | `leader_search.rs` | which node to ask next |
//! | `retry.rs` | attempts and pauses until the deadline, and what an unknown outcome allows |
//! | `forward.rs` | the calls to other nodes, and which of their failures had no effect |
//! | `put_batches.rs` | small forwarded puts that share a request |
//! | `put_answer.rs` | a leader's response to a put |
//! | `subscription_claim.rs` | a subscription's request to a leader |
//! | `unreachable_peers.rs` | why a node is down |
//! | `outage_causes.rs` | why a group takes no writes, in the words of an error |

pub(super) mod forward;
pub(super) mod leader_search;
mod outage_causes;
pub(super) mod put_answer;
mod put_batches;
pub(super) mod retry;
pub(super) mod subscription_claim;
pub(super) mod unreachable_peers;
