//! The few heartbeats that shards' groups send, after a request was lost.
//!
//! Invariant: none is sent to a peer that does not respond to pulses. Must not know what a
//! heartbeat carries.

use tristream_base::tasks::Tasks;

use crate::config::Config;
use crate::groups::Groups;

/// How many groups send their pending heartbeat to one peer in one round.
const PENDING_PER_ROUND: usize = 256;

/// Sends what is due, until `groups` returns `None`: the node has closed its groups.
pub(crate) async fn run(config: Config, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    loop {
        tasks.tick(config.heartbeat).await;
        let Some(groups) = groups() else { return };
        send_pending(&groups);
    }
}

fn send_pending(groups: &Groups) {
    let responding = groups.liveness().iter().filter(|(_, peer)| peer.health().responds);
    for backlog in responding.filter_map(|(node, _)| groups.transport().backlog(node)) {
        for id in backlog.take_pending_heartbeats(PENDING_PER_ROUND) {
            let led_here = groups
                .replica(id)
                .filter(|group| group.leadership().borrow().leader == Some(groups.me()));
            let Some(group) = led_here else {
                backlog.settled(id);
                continue;
            };

            if !group.heartbeat() {
                backlog.failed(id);
            }
        }
    }
}
