//! The few heartbeats that shards' groups send: after a request was lost, and to peers of an older program.
//!
//! Invariant: a peer that does not answer pulses is sent none. Must not know what a heartbeat carries.

use tristream_base::tasks::Tasks;

use super::Config;
use super::groups::Groups;

/// How many groups send the heartbeat that they owe to one peer in one round.
const OWED_PER_ROUND: usize = 256;

/// Sends what is due, until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(config: Config, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    loop {
        tasks.tick(config.heartbeat).await;
        let Some(groups) = groups() else { return };
        send_owed(&groups);
        if groups.neighbours().iter().any(|(_, peer)| peer.needs_heartbeats()) {
            let led =
                groups.transport().claims.groups().into_iter().filter(|id| !config.ticks(*id));
            for group in led.filter_map(|id| groups.peer(id)) {
                group.heartbeat();
            }
        }
    }
}

fn send_owed(groups: &Groups) {
    let answering = groups.neighbours().iter().filter(|(_, peer)| peer.signs().answers);
    for arrears in answering.filter_map(|(node, _)| groups.transport().arrears(node)) {
        for id in arrears.take_owing(OWED_PER_ROUND) {
            match groups
                .peer(id)
                .filter(|group| group.leadership().borrow().leader == Some(groups.me()))
            {
                Some(group) if group.heartbeat() => {}
                Some(_) => arrears.failed(id),
                None => arrears.settled(id),
            }
        }
    }
}
