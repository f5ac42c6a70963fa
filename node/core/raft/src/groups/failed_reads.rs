//! Follows up on failed reads in the background: repeats them, and replaces what stays unreadable.
//!
//! A disk that fails for a while has lost nothing, and one bad sector is mended by one write. So
//! each replacement is read back, and while that fails too, the attempts become rarer. A leader
//! that cannot read what a follower needs offers its leadership to a replica that can. Invariant:
//! nothing else waits for this task, because a failing read can take long. Must not know how a
//! replacement is found.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tristream_base::backoff::Backoff;
use tristream_base::tasks::Tasks;
use tristream_log::GroupLog;

use super::Groups;
use super::background_repair::{INTERVAL, is_needed, next_to_ask};
use crate::repair::Repair;

/// The pause after an attempt that has replaced nothing.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What stays unreadable of one group.
struct Lasting {
    log: GroupLog,
    /// Some of its entries, as many as one call to a peer takes.
    entries: Vec<u64>,
    has_bad_checkpoint: bool,
}

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(repair: Arc<Repair>, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    for round in 0.. {
        tasks.tick(INTERVAL).await;
        let Some(here) = groups() else { return };

        let mut lasting = Vec::new();
        for group in repair.log.groups_with_failed_reads() {
            lasting.extend(read_again(repair.log.group(group), round).await);
        }
        if lasting.is_empty() {
            backoff.reset();
            continue;
        }

        if backoff.is_due() {
            match replace_all(&repair, &here, &lasting).await {
                Ok(true) => backoff.reset(),
                Ok(false) => drop(backoff.failed()),
                Err(error) => {
                    tracing::debug!(%error, "the disk cannot read replacements either");
                    backoff.failed();
                }
            }
        }

        for Lasting { log, .. } in &lasting {
            hand_over_if_needed(&here, log).await;
        }
    }
}

/// Repeats a group's failed reads, and returns what still fails.
async fn read_again(log: GroupLog, round: usize) -> Option<Lasting> {
    let mut entries = Vec::new();
    for index in next_to_ask(log.unreadable(), round) {
        if log.stays_unreadable(index).await {
            entries.push(index);
        }
    }

    log.read_bad_checkpoints().await;
    let has_bad_checkpoint = log.lacks_first_checkpoint() || !log.bad_checkpoints().is_empty();

    let has_lasting = has_bad_checkpoint || !entries.is_empty();
    has_lasting.then_some(Lasting { log, entries, has_bad_checkpoint })
}

/// Returns whether anything was replaced. Ends at the first replacement that cannot be read.
async fn replace_all(repair: &Repair, here: &Groups, all: &[Lasting]) -> io::Result<bool> {
    let mut has_replaced = false;
    for Lasting { log, entries, has_bad_checkpoint } in all {
        has_replaced |= repair.replace_entries(log.group(), entries.clone()).await?;

        // A group that is not open replaces its checkpoints when it opens.
        if *has_bad_checkpoint && let Some(replica) = here.replica(log.group()) {
            has_replaced |= replica.replace_bad_checkpoints().await?;
        }
    }
    Ok(has_replaced)
}

/// Transfers the leadership if a follower may need an unreadable entry or checkpoint. A replica
/// whose own reads fail refuses it.
async fn hand_over_if_needed(here: &Groups, log: &GroupLog) {
    let state = log.state();
    let mut last_unsendable = log.unreadable().pop();
    if last_unsendable.is_none() && log.lacks_first_checkpoint() {
        last_unsendable = state.purged.map(|id| id.index);
    }

    let Some(index) = last_unsendable else { return };
    if here.status(log.group()).is_some_and(|status| is_needed(&status, index)) {
        here.transfer_to_best_peer(log.group(), state.committed).await;
    }
}
