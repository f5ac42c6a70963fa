//! Carries the steps of moves to the leaders of groups and an operator's calls to the right node,
//! and publishes the progress of moves.
//!
//! Every call here may be repeated after any failure. Must not know in which order groups are
//! moved.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::time::Instant;
use tristream_base::opaque::Opaque;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_raft::{MoveStep, ProposeError};
use tristream_state::metadata::{Command, Layout, Order, Reason, View};

use crate::router::routing::leader_search::Route;
use crate::router::routing::retry::{AttemptError, Repeat, Turn};
use crate::router::{Error, Inner, Router};

/// How long one step may take, with the search for the leader and the election of a dormant group.
const STEP_TIME: Duration = Duration::from_secs(5);
const CALL_TIME: Duration = Duration::from_secs(5);
/// A forgotten drain ends after this time at the latest.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

impl Router {
    /// Has the leader of a group take the next step in moving a replica to `to`.
    #[boxed]
    pub async fn step_move(&self, group: GroupId, to: NodeId) -> Result<MoveStep, Error> {
        let mut replicas = self.view().replicas(group).map_or(self.members().ids(), <[_]>::to_vec);
        // The destination may lead already.
        replicas.retain(|node| *node != to && !self.members().is_gone(*node));
        replicas.push(to);
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'_, Result<MoveStep, AttemptError>> {
            Box::pin(async move {
                let Route::There(node) = route else {
                    return Ok(self.step_move_here(group, to).await?);
                };
                let request = wire::StepMoveRequest { group: group.0, to: to.0 };
                Ok(self.inner.forward.step_move(node, request, left).await?.into())
            })
        };
        let until = Instant::now() + STEP_TIME;
        let step = self.at_leader(group, &replicas, until, Repeat::Never, attempt).await;
        step.map_err(|error| self.explained_in(group, error, "moved"))
    }

    /// Takes the next step of a move on this node, which must lead the group.
    #[boxed]
    pub async fn step_move_here(
        &self,
        group: GroupId,
        to: NodeId,
    ) -> Result<MoveStep, ProposeError> {
        // A driver that was deposed may ask for a move that has been canceled. Nobody else moves
        // the metadata group.
        let is_due = async {
            if group.is_meta() {
                return Ok(());
            }
            let view = self.confirmed_view().await.map_err(|error| error.to_string())?;
            self.learn_members();
            let order = view.replicas(group).and_then(|replicas| view.move_of(group, replicas));
            let is_due = order.is_some_and(|order| order.to == to);
            is_due.then_some(()).ok_or_else(|| "the move is no longer planned".to_owned())
        };
        self.inner.groups.step_move(group, to, is_due.map_err(ProposeError::Unavailable)).await
    }

    /// Publishes the progress of the moves that this node drives.
    pub fn show_moves(&self, status: Option<wire::MoveStatus>) {
        *self.inner.moves.lock() = status;
    }

    /// The progress of the moves that this node drives.
    pub fn driven_moves(&self) -> Option<wire::MoveStatus> {
        self.inner.moves.lock().clone()
    }

    /// Publishes the layout in which this node's last plan has found nothing to move, if it has.
    pub fn show_settled(&self, layout: Option<Arc<Layout>>) {
        *self.inner.settled.lock() = layout;
    }

    /// Whether this node leads the metadata group, and may yet begin moves for the current layout.
    pub(crate) fn is_planning(&self) -> bool {
        let layout = &self.view().layout;
        !layout.is_empty()
            && self.led_by(GroupId::META) == Some(self.inner.me)
            && self.inner.settled.lock().as_ref() != Some(layout)
    }

    /// What this node knows of the moves when no metadata leader reports on them.
    pub fn unreported_moves(&self) -> Option<wire::MoveStatus> {
        let view = self.view();
        let orders: Vec<Order> = view.moves().collect();
        let waits = vec!["no metadata leader is driving the moves".to_owned()];
        (!orders.is_empty())
            .then(|| wire::MoveStatus { waits, ..self.describe_moves(&view, &orders) })
    }

    /// The status of these moves, without their speed.
    pub fn describe_moves(&self, view: &View, orders: &[Order]) -> wire::MoveStatus {
        let members = self.members();
        let mut counts = BTreeMap::<_, u64>::new();
        let mut left = BTreeMap::<NodeId, u64>::new();
        let listed = BTreeMap::from_iter(view.groups());
        for &Order { group, to, reason } in orders {
            let from = listed.get(&group).and_then(|replicas| view.replica_beside(replicas, to));
            *counts.entry((reason, from.unwrap_or(to), to)).or_default() +=
                u64::from(!group.is_meta());
            *left.entry(to).or_default() += 1;
        }
        let route = |((reason, from, to), groups): ((Reason, _, _), u64)| wire::MoveRoute {
            from: members.name_of(from),
            to: members.name_of(to),
            reason: reason.name().to_owned(),
            groups,
        };
        let busiest = left.into_iter().max_by_key(|(_, count)| *count).unwrap_or_default().0;
        wire::MoveStatus {
            node: busiest.0,
            az: members.get(busiest).map(|member| member.az.clone()).unwrap_or_default(),
            groups_left: orders.len() as u64,
            groups: if view.layout.is_empty() { view.group_count() } else { orders.len() } as u64,
            routes: counts.into_iter().filter(|(_, groups)| *groups > 0).map(route).collect(),
            ..Default::default()
        }
    }

    /// Limits the rate at which a node receives the replicas that are moved to it.
    #[boxed]
    pub async fn set_move_rate(&self, bytes_per_second: Option<u64>) -> Result<(), Error> {
        self.commit(&Command::SetMoveRate { bytes_per_second }, CALL_TIME).await.map(drop)
    }

    /// Begins to empty and remove a node, or cancels that.
    #[boxed]
    pub async fn set_leaving(&self, node: NodeId, is_leaving: bool) -> Result<(), Error> {
        self.commit(&Command::SetLeaving { node, is_leaving }, CALL_TIME).await.map(drop)
    }

    /// Drains a node, or ends its drain.
    #[boxed]
    pub async fn drain(&self, request: wire::DrainRequest) -> Result<(), Error> {
        let node = NodeId(request.node);
        let time = Duration::from_secs(request.seconds);
        if time > DRAIN_TIME_MAX {
            return Err(Error::Invalid("a drain lasts at most 24 hours".to_owned()));
        }
        if node == self.inner.me {
            tracing::info!(seconds = request.seconds, "an operator has set this node's drain");
            self.inner.groups.drain(time);
            return Ok(());
        }
        if request.is_forwarded || !self.members().ids().contains(&node) {
            return Err(Error::Invalid(format!(
                "node {node} is not a current node of this cluster"
            )));
        }
        let request = wire::DrainRequest { is_forwarded: true, ..request };
        self.inner.forward.drain(request, CALL_TIME).await.map_err(|error| match error {
            AttemptError::Retry { why, .. } => Error::Unknown(why),
            AttemptError::Final(error) => error,
        })
    }
}

/// The metrics of placement. Those of moves are 0 on every node but the metadata leader.
pub struct MoveMetrics(Weak<Opaque<Inner>>);

impl MoveMetrics {
    /// The metrics of the moves that this router's node drives, as long as it lives.
    pub fn of(router: &Router) -> MoveMetrics {
        MoveMetrics(Arc::downgrade(&router.inner))
    }
}

impl fmt::Debug for MoveMetrics {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("MoveMetrics")
    }
}

impl Collector for MoveMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(inner) = self.0.upgrade() else { return Ok(()) };
        let moves = inner.moves.lock().clone().unwrap_or_default();
        let view = inner.metadata.view();
        let gauges = [
            (
                "cluster_groups",
                "Raft groups in the whole cluster that need a leader",
                view.serving_groups() as u64,
            ),
            ("moves_remaining", "Groups that have yet to move to another node", moves.groups_left),
            ("moves_remaining_bytes", "Bytes that have yet to be moved", moves.bytes_left),
            (
                "moves_remaining_seconds",
                "Estimated time until all moves have finished; 0 without an estimate",
                moves.seconds_left.unwrap_or(0),
            ),
            (
                "moves_waiting",
                "1 while moves are held up; `tristream status` says why",
                u64::from(!moves.waits.is_empty()),
            ),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
