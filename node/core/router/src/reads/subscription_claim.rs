//! The claim that a node sends to a shard's leader for a subscription of a registered consumer.
//!
//! `reads/subscription_leases.rs` has the rules by which the leader grants it.

use std::time::Duration;

use futures::future::BoxFuture;
use tristream_proto::domain::GroupId;
use tristream_proto::wire;

/// Resolves when a subscription is no longer held: to `true` when another one took over, to `false`
/// when the leader changed and the next one must be asked.
pub type Lost = BoxFuture<'static, bool>;

/// A subscription that wants to be the only one.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The shard's group.
    pub group: GroupId,
    /// Id of the consumer within its stream.
    pub consumer: u64,
    /// Distinguishes the subscription from others.
    pub subscription: u64,
    /// For how long an earlier leader has granted it. `None` for a new one.
    pub held: Option<Duration>,
}

impl From<Claim> for wire::HoldSubscriptionRequest {
    fn from(claim: Claim) -> Self {
        wire::HoldSubscriptionRequest {
            group: claim.group.0,
            consumer: claim.consumer,
            subscription: claim.subscription,
            // Send at least 1 ms, because 0 denotes a new subscription.
            held_ms: claim.held.map_or(0, |held| (held.as_millis() as u64).max(1)),
        }
    }
}

impl From<wire::HoldSubscriptionRequest> for Claim {
    fn from(request: wire::HoldSubscriptionRequest) -> Self {
        Claim {
            group: GroupId(request.group),
            consumer: request.consumer,
            subscription: request.subscription,
            held: (request.held_ms > 0).then(|| Duration::from_millis(request.held_ms)),
        }
    }
}
