//! The limit on the size of the metadata, which the leader checks before it proposes a command.
//!
//! Invariant: only a user's command that makes the metadata larger is refused, so deletions and
//! reshards under way always finish. Applying a command never depends on the limit. Must not know
//! Raft.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tristream_log::PAYLOAD_BYTES_MAX;
use tristream_proto::domain::Incarnation;

use super::apply::apply;
use super::{Change, Command, Outcome, Stream, View};

/// The limit, in bytes of a checkpoint. Every node keeps the metadata in memory.
pub(super) const BYTES_MAX: usize = 128 << 20;
// What is never refused must fit into the log as well.
const _: () = assert!(2 * BYTES_MAX <= PAYLOAD_BYTES_MAX);

const FULL: &str = "The cluster's metadata has reached its limit";

/// Whether an [`Outcome::ChangeLimit`] has this limit as its reason.
pub fn is_full(reason: &str) -> bool {
    reason.starts_with(FULL)
}

/// Keeps the metadata within a size.
pub(super) struct Limit {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The size of each stream when it was last measured. A stream that changes gets a new
    /// allocation.
    streams: BTreeMap<Incarnation, (Weak<Stream>, usize)>,
    /// The growth by commands that were admitted and are not applied yet.
    in_flight: usize,
}

/// Counts the growth by a command until it is dropped.
pub(super) struct Admitted<'a> {
    limit: &'a Limit,
    growth: usize,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.limit.state.lock().in_flight -= self.growth;
    }
}

impl Limit {
    pub(super) fn new(bytes_max: usize) -> Limit {
        Limit { bytes_max, state: Mutex::default() }
    }

    /// Admits a command, or returns its outcome if it would take the metadata beyond the limit.
    pub(super) fn admit(&self, view: &View, command: &Command) -> Result<Admitted<'_>, Outcome> {
        let Some(after) = may_grow(command).then(|| apply(view, command).0).flatten() else {
            return Ok(Admitted { limit: self, growth: 0 });
        };
        let mut state = self.state.lock();
        let before = state.measure(view);
        let after = state.measure(&after);
        let growth = after.saturating_sub(before);
        if growth > 0 && after + state.in_flight > self.bytes_max {
            let reason = format!(
                "{FULL} of {} MiB. Nothing was changed. Delete streams, consumers, tags or resource policies first.",
                self.bytes_max >> 20
            );
            return Err(Outcome::ChangeLimit { reason });
        }
        state.in_flight += growth;
        Ok(Admitted { limit: self, growth })
    }
}

impl State {
    fn measure(&mut self, view: &View) -> usize {
        if self.streams.len() > 2 * view.streams.len() {
            self.streams.retain(|_, (stream, _)| stream.strong_count() > 0);
        }
        let streams = view.streams.values().map(|stream| {
            let (measured, bytes) = self.streams.entry(stream.incarnation).or_default();
            if measured.as_ptr() != Arc::as_ptr(stream) {
                *measured = Arc::downgrade(stream);
                *bytes = json_bytes(stream);
            }
            *bytes
        });
        streams.sum::<usize>() + json_bytes(&view.commitments) + json_bytes(&view.queues)
    }
}

/// Whether users can make the metadata grow without end by such commands.
fn may_grow(command: &Command) -> bool {
    match command {
        Command::OfCall { change, .. } => may_grow(change),
        Command::CreateStream { .. } | Command::Rescale { .. } | Command::SetCommitment { .. } => {
            true
        }
        Command::SplitShard { while_updating, .. }
        | Command::MergeShards { while_updating, .. } => !while_updating,
        Command::ChangeQueue { change, .. } => {
            !matches!(change, super::QueueChange::Attributes { .. })
        }
        Command::ChangeStream { change, .. } => matches!(
            change,
            Change::Tags { .. }
                | Change::Policy { .. }
                | Change::Register { .. }
                | Change::Encryption { key: Some(_) }
                | Change::AddDataKey { .. }
        ),

        Command::ActivateStream { .. }
        | Command::DeleteStream { .. }
        | Command::DeleteUnusedStream { .. }
        | Command::ProvisionUnusedStream { .. }
        | Command::NoteJob { .. }
        | Command::ForgetStream { .. }
        | Command::ReachGoal { .. }
        | Command::FinishReshard { .. }
        | Command::ExpireShards { .. }
        | Command::SetMode { .. }
        | Command::AdmitNode { .. }
        | Command::AddNode { .. }
        | Command::SetHealth { .. }
        | Command::SetLeaving { .. }
        | Command::RemoveNode { .. }
        | Command::BeginMoves { .. }
        | Command::FinishMoves { .. }
        | Command::SetMoveRate { .. }
        | Command::CreateTables { .. }
        | Command::AdoptSecret { .. }
        | Command::Enforce
        | Command::EnforceWithTls
        | Command::ResumeJobs
        | Command::EndAttempts { .. }
        | Command::Agree { .. }
        | Command::SetArchive { .. }
        | Command::MarkStream { .. }
        // The directory has limits of its own.
        | Command::ChangeAccess { .. }
        | Command::RaiseClusterVersion { .. } => false,
    }
}

fn json_bytes(value: &impl serde::Serialize) -> usize {
    struct Count(usize);
    impl io::Write for Count {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut count = Count(0);
    // A view has text keys and no failing types.
    let _ = serde_json::to_writer(&mut count, value);
    count.0
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::Timestamp;

    use super::*;
    use crate::metadata::StreamMode;
    use crate::metadata::testing::create;

    fn after(view: &View, command: &Command) -> View {
        apply(view, command).0.expect("a change")
    }

    fn two_streams() -> View {
        let new = |view, name| after(&view, &create(name, 1, StreamMode::Provisioned));
        ["a", "b"].into_iter().fold(View::default(), new)
    }

    fn policy(view: &View, stream: usize, text: String) -> Command {
        let stream = view.streams.values().nth(stream).expect("a stream");
        Command::ChangeStream {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            change: Change::Policy { consumer: None, text: Some(text) },
            now: Timestamp(1),
            limited: false,
        }
    }

    fn is_refused(limit: &Limit, view: &View, command: &Command) -> bool {
        matches!(limit.admit(view, command), Err(Outcome::ChangeLimit { reason }) if is_full(&reason))
    }

    #[test]
    fn the_size_is_that_of_the_checkpoint_with_its_escapes() {
        let limit = Limit::new(10_000);
        let view = two_streams();
        assert!(!is_refused(&limit, &view, &policy(&view, 0, "x".repeat(6_000))));
        assert!(is_refused(&limit, &view, &policy(&view, 0, "\n".repeat(6_000))));
    }

    #[test]
    fn commands_in_flight_count() {
        let limit = Limit::new(10_000);
        let view = two_streams();
        let [first, second] = [0, 1].map(|stream| policy(&view, stream, "x".repeat(6_000)));
        let admitted = limit.admit(&view, &first).ok();
        assert!(is_refused(&limit, &view, &second));
        drop(admitted);
        assert!(!is_refused(&limit, &view, &second), "the first one failed");
        assert!(is_refused(&limit, &after(&view, &first), &second), "the first one was applied");
    }

    #[test]
    fn metadata_above_the_limit_can_shrink_but_not_grow() {
        let limit = Limit::new(10_000);
        let view = two_streams();
        let view = after(&view, &policy(&view, 0, "x".repeat(20_000)));
        assert!(is_refused(&limit, &view, &create("c", 1, StreamMode::Provisioned)));
        assert!(!is_refused(&limit, &view, &policy(&view, 0, "x".repeat(19_000))));
        let name = "a".parse().expect("a name");
        assert!(!is_refused(&limit, &view, &Command::DeleteStream { name, incarnation: None }));
    }
}
