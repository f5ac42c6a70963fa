//! The few heartbeats that shards' groups send: after a request was lost, and to peers that run an
//! older release.
//!
//! Invariant: none is sent to a peer that does not respond to pulses. Must not know what a
//! heartbeat carries.

use tristream_base::tasks::Tasks;

use super::Config;
use super::groups::Groups;

/// How many groups send their pending heartbeat to one peer in one round.
const PENDING_PER_ROUND: usize = 256;

/// Sends what is due, until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(config: Config, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    loop {
        tasks.tick(config.heartbeat).await;
        let Some(groups) = groups() else { return };
        send_pending(&groups);
        if groups.neighbours().iter().any(|(_, peer)| peer.needs_heartbeats()) {
            let leaderships =
                groups.transport().claims.groups().into_iter().filter(|id| !config.ticks(*id));
            for group in leaderships.filter_map(|id| groups.peer(id)) {
                group.heartbeat();
            }
        }
    }
}

fn send_pending(groups: &Groups) {
    let responding = groups.neighbours().iter().filter(|(_, peer)| peer.health().responds);
    for backlog in responding.filter_map(|(node, _)| groups.transport().backlog(node)) {
        for id in backlog.take_pending_heartbeats(PENDING_PER_ROUND) {
            match groups
                .peer(id)
                .filter(|group| group.leadership().borrow().leader == Some(groups.me()))
            {
                Some(group) if group.heartbeat() => {}
                Some(_) => backlog.failed(id),
                None => backlog.settled(id),
            }
        }
    }
}
