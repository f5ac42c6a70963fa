//! Retires the replica of a closed shard. The replica has every record, so it serves reads without
//! a leader, and its Raft group can become dormant.
//!
//! Invariant: a replica retires only after it has applied the seal. Must not know how a dormant
//! group is opened again.

use tristream_proto::observe;

use super::Handle;
use crate::shard::checked::Event;
use crate::shard::machine::ShardMachine;

impl Handle {
    /// Drops the dedupe window, and lets the group become dormant. Only for a shard whose children
    /// have opened (the metadata shows it as closed), because until then they need its window and
    /// its leader. Does nothing and returns `false` while the shard is not sealed on this replica.
    pub fn retire(&self) -> bool {
        let is_sealed = self.inner.group.amend(ShardMachine::drop_window);
        if is_sealed {
            observe!((self.inner.shard.group, Event::WindowDropped));
            self.inner.group.retire();
        }
        is_sealed
    }

    /// Whether this replica is retired, so that it serves reads without a leader.
    pub fn is_retired(&self) -> bool {
        self.inner.group.is_retired()
    }

    /// The read barrier of a retired shard, which needs no quorum: no record follows.
    pub fn last_barrier(&self) -> Option<u64> {
        // Ask the state machine, because the published index can lag behind the seal while a
        // snapshot is being synced.
        self.is_retired().then(|| self.inner.group.inspect(ShardMachine::applied_index))?
    }

    /// Makes a retired shard elect a leader, or keep its current leader a little longer. A dormant
    /// shard is reopened with a new handle.
    pub fn wake(&self) {
        if self.is_retired() {
            self.inner.group.want_leader();
        }
    }

    /// Whether the group is dormant and waits to be opened again.
    pub fn is_woken(&self) -> bool {
        self.inner.group.is_woken()
    }

    /// Keeps the group from becoming dormant on this node until the result is dropped.
    pub fn keep_awake(&self) -> impl Send + use<> {
        self.inner.group.keep_awake()
    }

    /// Takes over from `former`, the handle that this one replaces. If `former` was retired, this
    /// replica is retired too, and is told why the group was woken.
    pub(in crate::shard) fn succeed(&self, former: &Handle) {
        if former.is_retired() && self.retire() {
            self.inner.group.succeed(&former.inner.group);
        }
    }
}
