//! The metrics of groups that move between nodes.

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;

use super::Monitoring;

/// The metrics of placement. Those of moves are 0 on every node but the metadata leader.
pub(super) struct MoveMetrics(pub(super) Weak<Monitoring>);

impl fmt::Debug for MoveMetrics {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("MoveMetrics")
    }
}

impl Collector for MoveMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(monitoring) = self.0.upgrade() else { return Ok(()) };
        let moves = monitoring.moves.driven_moves().unwrap_or_default();
        let view = monitoring.router.view();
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
