//! Failpoints: named steps at which a test can pause or kill a node, or inspect the cluster.
//!
//! Invariant: in production, a failpoint does nothing. Must not know what tests do there.

use futures::future::BoxFuture;

/// Called whenever the node reaches a failpoint. The node goes on when the future is done.
pub trait Failpoints: Send + Sync + 'static {
    /// `point` is its name, for example `reshard.sealed`.
    fn reach<'a>(&'a self, point: &'static str) -> BoxFuture<'a, ()>;
}

/// Does nothing at any failpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NoFailpoints;

impl Failpoints for NoFailpoints {
    fn reach<'a>(&'a self, _point: &'static str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}
