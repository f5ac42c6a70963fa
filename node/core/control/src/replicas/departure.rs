//! Discards a replica that has moved to another node.
//!
//! A view that lags may show a move away from this node that has been followed by a move back.
//! Invariant: a replica is discarded only if it was closed first, so that it acknowledges nothing
//! more, and a view that was confirmed after that does not place it here. Must not know what the
//! group is for.

use std::sync::Arc;

use anyhow::{Context, ensure};
use futures::future::BoxFuture;
use tristream_proto::domain::GroupId;
use tristream_raft::Groups;
use tristream_state::metadata::View;

/// Gives a view that has every change that was committed before the call, or `None` if no quorum
/// responds.
pub type Confirm = Arc<dyn Fn() -> BoxFuture<'static, Option<Arc<View>>> + Send + Sync>;

/// Discards the replica of a group that is closed here.
///
/// # Errors
/// The replica may still be needed, and was kept. Trying again is safe.
pub async fn discard(groups: &Groups, group: GroupId, confirm: &Confirm) -> anyhow::Result<()> {
    if groups.log_bytes(group) == 0 {
        return Ok(());
    }
    let view = confirm().await.context("no quorum confirms the metadata")?;
    let is_held = view.replicas(group).is_some_and(|nodes| view.holds(group, nodes, groups.me()));
    ensure!(!is_held, "the metadata places the group on this node");
    groups.discard(group).await?;
    tracing::info!(%group, "replica discarded: it has moved to another node");
    Ok(())
}
