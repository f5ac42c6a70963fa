//! Carries the steps of moves to the leaders of groups and an operator's calls to the right node, and publishes the
//! progress of moves.
//!
//! Every call here may be repeated after any failure. Must not know in which order groups are moved.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::time::Instant;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::step_move_response::Stage as WireStage;

use super::attempt::{AttemptError, at_leader};
use super::route::{Route, Search};
use super::{Error, Inner, Router};
use crate::metadata::{Command, Outcome};
use crate::raft::{MoveStep, ProposeError, Stage};

/// How long one step may take, with the search for the leader and the election of a dormant group.
const STEP_TIME: Duration = Duration::from_secs(5);
const CALL_TIME: Duration = Duration::from_secs(5);
/// A forgotten drain ends after this time at the latest.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

const STAGES: [(Stage, WireStage); 4] = [
    (Stage::Added, WireStage::Added),
    (Stage::Copying, WireStage::Copying),
    (Stage::Joint, WireStage::Joint),
    (Stage::Done, WireStage::Done),
];

impl From<MoveStep> for wire::StepMoveResponse {
    fn from(MoveStep { stage, bytes_left }: MoveStep) -> Self {
        let stage = STAGES.iter().find(|(ours, _)| *ours == stage).map_or(0, |(_, it)| *it as i32);
        wire::StepMoveResponse { stage, bytes_left, refusal: None }
    }
}

impl Router {
    /// Has the leader of a group take the next step in moving a replica to `to`.
    pub async fn step_move(&self, group: GroupId, to: NodeId) -> Result<MoveStep, Error> {
        let mut replicas = self.members().ids();
        replicas.retain(|node| *node != to);
        let attempt = |route, left| -> BoxFuture<'_, Result<MoveStep, AttemptError>> {
            Box::pin(async move {
                let Route::There(node) = route else {
                    return Ok(self.step_move_here(group, to).await?);
                };
                let request = wire::StepMoveRequest { group: group.0, to: to.0 };
                let response = self.inner.forward.step_move(node, request, left).await?;
                let stage = STAGES.iter().find(|(_, theirs)| *theirs == response.stage());
                let stage = stage.map_or(Stage::Copying, |(stage, _)| *stage);
                Ok(MoveStep { stage, bytes_left: response.bytes_left })
            })
        };
        let (search, until) = (Search::new(self.inner.me, &replicas), Instant::now() + STEP_TIME);
        at_leader(search, || self.leader_of(group), until, &*self.inner.entropy, attempt).await
    }

    /// The same on this node, which must lead the group.
    pub async fn step_move_here(
        &self,
        group: GroupId,
        to: NodeId,
    ) -> Result<MoveStep, ProposeError> {
        if group.is_meta() {
            return self.inner.metadata.step_move(to).await;
        }
        if group == GroupId::TABLES {
            return self.open_tables()?.step_move(to).await;
        }
        let closed = || ProposeError::Unavailable(format!("group {group} is not open here"));
        self.local_shard(group).ok_or_else(closed)?.step_move(to).await
    }

    /// Publishes the progress of the moves that this node drives.
    pub fn show_moves(&self, status: Option<wire::MoveStatus>) {
        *self.inner.moves.lock() = status;
    }

    /// The progress of the moves that this node drives.
    pub fn driven_moves(&self) -> Option<wire::MoveStatus> {
        self.inner.moves.lock().clone()
    }

    /// What this node knows of the moves when no metadata leader reports on them.
    pub fn unreported_moves(&self) -> Option<wire::MoveStatus> {
        let view = self.view();
        let (_, to) = view.moves().next()?;
        Some(wire::MoveStatus {
            node: to.0,
            az: self.members().get(to)?.az.clone(),
            groups_left: view.moves().count() as u64,
            groups: view.group_count() as u64,
            waits: vec!["no metadata leader is driving the moves".to_owned()],
            ..Default::default()
        })
    }

    /// Limits the rate at which a successor receives its replicas.
    pub async fn set_move_rate(&self, bytes_per_second: Option<u64>) -> Result<(), Error> {
        let until = Instant::now() + CALL_TIME;
        let (index, outcome) =
            self.proposed(&Command::SetMoveRate { bytes_per_second }, until).await?;
        if let Outcome::Invalid { reason } = outcome {
            return Err(Error::Invalid(reason));
        }
        self.applied(index, until).await;
        Ok(())
    }

    /// Drains a node, or ends its drain.
    pub async fn drain(&self, request: wire::DrainRequest) -> Result<(), Error> {
        let (node, time) = (NodeId(request.node), Duration::from_secs(request.seconds));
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
            AttemptError::Retry { why, .. } | AttemptError::RetryInDoubt(why) => {
                Error::Unknown(why)
            }
            AttemptError::Final(error) => error,
        })
    }
}

/// The metrics of moves. They are 0 on every node but the metadata leader.
pub struct MoveMetrics(Weak<Inner>);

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
        let moves =
            self.0.upgrade().and_then(|inner| inner.moves.lock().clone()).unwrap_or_default();
        let gauges = [
            ("moves_remaining", "Groups in which a new node does not vote yet", moves.groups_left),
            ("moves_remaining_bytes", "Bytes that a new node has yet to receive", moves.bytes_left),
            (
                "moves_remaining_seconds",
                "Estimated time until a new node has all its replicas; 0 without an estimate",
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
