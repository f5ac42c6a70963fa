//! The metrics that say what an ack means, and the counters of what the node refuses.
//!
//! Invariant: as in `metrics.rs`. Must not know how a level of durability comes into force.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;
use tristream_proto::domain::Durability;

use super::{Metrics, Operation, Port, Reason, Refusal};

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(super) struct Level {
    level: &'static str,
}

impl Metrics {
    /// The durability that this node is set to, and the one at which it acks.
    pub fn set_durability(&self, set: Durability, in_force: Durability) {
        for level in Durability::ALL {
            let labels = Level { level: level.name() };
            self.durability.get_or_create(&labels).set(i64::from(level == in_force));
        }
        self.durability_disagreement.set(i64::from(set != in_force));
    }

    pub(super) fn register_durability(&self, r: &mut Registry) {
        r.register(
            "durability",
            "1 for the durability level at which this node acknowledges puts; all levels except \
             quorum-fsync can lose them",
            self.durability.clone(),
        );
        r.register(
            "durability_disagreement",
            "1 while this node is set to a lower durability that the other nodes have not \
             confirmed",
            self.durability_disagreement.clone(),
        );
    }

    /// Prometheus sees the first rise of a counter only if it has seen the counter before, and
    /// alerts rest on these.
    pub(super) fn begin_at_zero(&self) {
        use Refusal::{NotLeader, StorageFull, Throttled, Unavailable, Unknown};
        for reason in [Throttled, Unavailable, Unknown, NotLeader, StorageFull] {
            self.refusals.get_or_create(&Reason { reason }).inc_by(0);
        }
        for operation in ["PutRecord", "PutRecords"] {
            let code = "ServiceUnavailableException".to_owned();
            self.requests
                .get_or_create(&Operation { operation: operation.to_owned(), code })
                .inc_by(0);
        }
        for port in ["kinesis", "peer"] {
            self.refused_connections.get_or_create(&Port { port }).inc_by(0);
        }
    }
}
