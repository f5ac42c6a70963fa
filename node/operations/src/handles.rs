//! One handle for each job of a running node, as its ports and its console receive them.

use std::sync::Arc;

use tristream_control::admission::Admission;
use tristream_control::moves::Moves;
use tristream_control::reshard::Steps;
use tristream_router::{Puts, Reads, Router};
use tristream_services::queues::Queues;
use tristream_services::stream_admin::StreamAdmin;
use tristream_services::tables::Tables;

use crate::backups::Backups;
use crate::monitoring::Monitoring;

/// Everything that a request can ask of a node.
#[derive(Clone)]
pub struct Handles {
    /// Leaders, nodes and the metadata.
    pub router: Router,
    /// Puts and receipts.
    pub puts: Puts,
    /// Pages, seeks and feeds.
    pub reads: Reads,
    /// The steps of splits and merges.
    pub steps: Steps,
    /// Moves of replicas, and drains.
    pub moves: Moves,
    /// The admission of new nodes.
    pub admission: Admission,
    /// The lease tables.
    pub tables: Tables,
    /// The queues.
    pub queues: Queues,
    /// Creates, changes and deletes streams.
    pub admin: StreamAdmin,
    /// The cluster's status and traffic.
    pub monitoring: Arc<Monitoring>,
    /// Backups and restore points.
    pub backups: Backups,
}

impl Handles {
    /// Builds the other handles on these. It starts no task.
    pub fn new(router: Router, reads: Reads, tables: Tables, admin: StreamAdmin) -> Arc<Handles> {
        let moves = Moves::new(router.clone());
        Arc::new(Handles {
            puts: Puts::new(router.clone(), reads.clone()),
            steps: Steps { router: router.clone() },
            admission: Admission { router: router.clone() },
            queues: Queues::new(reads.clone(), tables.clone()),
            monitoring: Monitoring::new(router.clone(), reads.clone(), moves.clone()),
            backups: Backups::new(router.clone(), tables.clone(), admin.clone()),
            router,
            reads,
            moves,
            tables,
            admin,
        })
    }
}
