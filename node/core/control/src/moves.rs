//! Moves replicas between the nodes of a zone. The metadata leader decides and drives this from its
//! view.
//!
//! ```text
//!  AdmitNode (a successor) ---------------------------.
//!                                                     v
//!  steward: health, survey --> plan --> BeginMoves --> driver --> FinishMoves
//!                                                      learner, catch-up, joint, done
//!                                                      (raft/group/membership.rs)
//! ```
//!
//! Invariants: neither the steward nor the driver keeps any state that the view and the groups do
//! not show, except for timers and rates, so any metadata leader can resume the moves. The view
//! names a node as a replica only after it votes in that group. Must not know how a step is taken.

mod driver;
mod handle;
mod plan;
mod progress;
mod steward;

use std::sync::Arc;
use std::time::Duration;

use tristream_base::failpoint::Failpoints;
use tristream_base::tasks::{Kind, Tasks};
use tristream_raft::Groups;
use tristream_router::Reads;
use tristream_router::Router;
use tristream_state::metadata::{self, Reason};

pub use handle::Moves;

/// The rate at which a node receives replicas that move only for balance, unless an operator has
/// set one.
const BALANCE_BYTES_PER_SECOND: u64 = 64 << 20;
/// How many moves one command begins or records. Every command makes all nodes plan all groups
/// again.
const MOVES_PER_COMMAND: usize = 256;
/// How often the leader reads the view, and records what has changed.
const TICK: Duration = Duration::from_millis(250);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Everything that moves use.
#[derive(Clone)]
pub struct Parts {
    /// Knows the nodes.
    pub router: Router,
    /// Takes the steps of moves, and publishes their progress.
    pub moves: Moves,
    /// Surveys the replicas of each node.
    pub reads: Reads,
    /// The metadata group, open.
    pub metadata: metadata::Handle,
    /// The groups of this node.
    pub groups: Groups,
    /// Lets a test pause or kill the node after each step.
    pub failpoints: Arc<dyn Failpoints>,
    /// How long a node may be unresponsive before its replicas are rebuilt on other nodes. `None`
    /// disables this.
    pub repair_after: Option<Duration>,
    /// Whether replicas move for balance.
    pub balances: bool,
}

/// Starts the tasks. They end with the node.
pub fn start(parts: Parts, tasks: &Tasks) {
    tasks.spawn(Kind::Reconciler, follow(parts.clone()));
    tasks.spawn(Kind::Reconciler, lead(parts));
}

/// Passes what the view says of nodes and moves to the layers below. Runs on every node.
async fn follow(Parts { router, metadata, groups, .. }: Parts) {
    let mut views = metadata.watch();
    loop {
        let view = views.borrow_and_update().clone();
        router.learn_members();
        let most_urgent = view.moves().filter(|it| it.to == groups.me()).map(|it| it.reason).min();
        let default = (most_urgent == Some(Reason::Balance)).then_some(BALANCE_BYTES_PER_SECOND);
        let voters_differ = !view.layout.is_empty() || view.moves().next().is_some();
        groups.set_moves(voters_differ, view.move_bytes_per_second.or(default));
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Runs the driver and the steward whenever this node leads the metadata group.
async fn lead(parts: Parts) {
    let mut leader = parts.metadata.watch_leader();
    loop {
        let leads = leader.borrow_and_update().ready_here;
        let work = async {
            if leads {
                futures::future::join(driver::run(&parts), steward::run(&parts)).await;
            }
            std::future::pending().await
        };
        let is_open = tokio::select! {
            changed = leader.changed() => changed.is_ok(),
            is_open = Box::pin(work) => is_open,
        };
        parts.moves.show_moves(None);
        parts.moves.show_settled(None);
        parts.groups.warnings().clear(steward::WARNING);
        if !is_open {
            return;
        }
    }
}
