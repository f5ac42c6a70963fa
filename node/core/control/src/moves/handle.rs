//! Carries the steps of moves to the leaders of groups and an operator's calls to the right node,
//! and publishes the progress of moves.
//!
//! Every call here may be repeated after any failure. Must not know in which order groups are
//! moved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::operator_client::OperatorClient;
use tristream_raft::{MoveStep, ProposeError};
use tristream_router::Route;
use tristream_router::forward::{Forward, bounded, refused, refused_repeatable, repeatable};
use tristream_router::{AttemptError, Repeat, Turn};
use tristream_router::{Error, Router};
use tristream_state::metadata::{Command, Layout, Order, Reason, View};

/// How long one step may take, with the search for the leader and the election of a dormant group.
const STEP_TIME: Duration = Duration::from_secs(5);
const CALL_TIME: Duration = Duration::from_secs(5);
/// A forgotten drain ends after this time at the latest.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The moves of replicas, as one node takes part in them. Clones are handles.
#[derive(Clone)]
pub struct Moves {
    router: Router,
    shown: Arc<Shown>,
}

/// What the driver and the steward publish while this node leads the metadata group.
#[derive(Default)]
struct Shown {
    status: Mutex<Option<wire::MoveStatus>>,
    /// The layout in which there is nothing to move.
    settled: Mutex<Option<Arc<Layout>>>,
}

impl Moves {
    /// A handle that knows of no move yet.
    pub fn new(router: Router) -> Moves {
        Moves { router, shown: Arc::default() }
    }

    /// Has the leader of a group take the next step in moving a replica to `to`.
    #[boxed]
    pub(super) async fn step_move(&self, group: GroupId, to: NodeId) -> Result<MoveStep, Error> {
        let mut replicas =
            self.router.view().replicas(group).map_or(self.router.members().ids(), <[_]>::to_vec);
        // The destination may lead already.
        replicas.retain(|node| *node != to && !self.router.members().is_gone(*node));
        replicas.push(to);
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'_, Result<MoveStep, AttemptError>> {
            Box::pin(async move {
                let Route::There(node) = route else {
                    return Ok(self.step_move_here(group, to).await?);
                };
                let request = wire::StepMoveRequest { group: group.0, to: to.0 };
                Ok(step_move_at(self.router.forward(), node, request, left).await?.into())
            })
        };
        let until = Instant::now() + STEP_TIME;
        let step = self.router.at_leader(group, &replicas, until, Repeat::Never, attempt).await;
        step.map_err(|error| self.router.explained_in(group, error, "moved"))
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
            let view = self.router.confirmed_view().await.map_err(|error| error.to_string())?;
            self.router.learn_members();
            let order = view.replicas(group).and_then(|replicas| view.move_of(group, replicas));
            let is_due = order.is_some_and(|order| order.to == to);
            is_due.then_some(()).ok_or_else(|| "the move is no longer planned".to_owned())
        };
        self.router.groups().step_move(group, to, is_due.map_err(ProposeError::Unavailable)).await
    }

    /// Publishes the progress of the moves that this node drives.
    pub(super) fn show_moves(&self, status: Option<wire::MoveStatus>) {
        *self.shown.status.lock() = status;
    }

    /// The progress of the moves that this node drives.
    pub fn driven_moves(&self) -> Option<wire::MoveStatus> {
        self.shown.status.lock().clone()
    }

    /// Publishes the layout in which this node's last plan has found nothing to move, if it has.
    pub(super) fn show_settled(&self, layout: Option<Arc<Layout>>) {
        *self.shown.settled.lock() = layout;
    }

    /// Whether this node leads the metadata group, and may yet begin moves for the current layout.
    pub fn is_planning(&self) -> bool {
        let layout = &self.router.view().layout;
        !layout.is_empty()
            && self.router.led_by(GroupId::META) == Some(self.router.me())
            && self.shown.settled.lock().as_ref() != Some(layout)
    }

    /// What this node knows of the moves when no metadata leader reports on them.
    pub fn unreported_moves(&self) -> Option<wire::MoveStatus> {
        let view = self.router.view();
        let orders: Vec<Order> = view.moves().collect();
        let waits = vec!["no metadata leader is driving the moves".to_owned()];
        (!orders.is_empty())
            .then(|| wire::MoveStatus { waits, ..self.describe_moves(&view, &orders) })
    }

    /// The status of these moves, without their speed.
    pub(super) fn describe_moves(&self, view: &View, orders: &[Order]) -> wire::MoveStatus {
        let members = self.router.members();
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
        self.router.commit(&Command::SetMoveRate { bytes_per_second }, CALL_TIME).await.map(drop)
    }

    /// Begins to empty and remove a node, or cancels that.
    #[boxed]
    pub async fn set_leaving(&self, node: NodeId, is_leaving: bool) -> Result<(), Error> {
        self.router.commit(&Command::SetLeaving { node, is_leaving }, CALL_TIME).await.map(drop)
    }

    /// Drains a node, or ends its drain.
    #[boxed]
    pub async fn drain(&self, request: wire::DrainRequest) -> Result<(), Error> {
        let node = NodeId(request.node);
        let time = Duration::from_secs(request.seconds);
        if time > DRAIN_TIME_MAX {
            return Err(Error::Invalid("a drain lasts at most 24 hours".to_owned()));
        }
        if node == self.router.me() {
            tracing::info!(seconds = request.seconds, "an operator has set this node's drain");
            self.router.groups().drain(time);
            return Ok(());
        }
        if request.is_forwarded || !self.router.members().ids().contains(&node) {
            return Err(Error::Invalid(format!(
                "node {node} is not a current node of this cluster"
            )));
        }
        let request = wire::DrainRequest { is_forwarded: true, ..request };
        drain_at(self.router.forward(), request, CALL_TIME).await.map_err(|error| match error {
            AttemptError::Retry { why, .. } => Error::Unknown(why),
            AttemptError::Final(error) => error,
        })
    }
}

async fn step_move_at(
    forward: &Forward,
    node: NodeId,
    request: wire::StepMoveRequest,
    left: Duration,
) -> Result<wire::StepMoveResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    let asked = client.step_move(bounded(request, left));
    let response = repeatable(forward.zone(node), asked, left).await?;
    refused_repeatable(response.refusal.as_ref())?;
    Ok(response)
}

async fn drain_at(
    forward: &Forward,
    request: wire::DrainRequest,
    left: Duration,
) -> Result<(), AttemptError> {
    let node = NodeId(request.node);
    let mut client = OperatorClient::new(forward.channel(node)?);
    let asked = client.drain(bounded(request, left));
    refused(repeatable(forward.zone(node), asked, left).await?.refusal)
}
