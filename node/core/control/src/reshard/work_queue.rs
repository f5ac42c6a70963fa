//! Lists the work of a metadata view (reshards to finish, splits and merges to begin), and picks
//! what to do next. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use tristream_proto::domain::{Incarnation, ShardId, Timestamp};
use tristream_state::metadata::rescale_plan::{self, Step};
use tristream_state::metadata::{Stream, StreamStatus, View};

use crate::replicas::Retries;

/// The limit on concurrent pieces of work. Most of them wait for the children's groups to elect a
/// leader.
pub(super) const AT_ONCE: usize = 16;

/// A piece of work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Carry out a reshard that the view lists as begun.
    Finish {
        /// Its stream.
        stream: Arc<Stream>,
        /// The id of the reshard.
        reshard: ShardId,
    },
    /// Begin splits and merges towards the goal of an `UpdateShardCount`.
    Begin {
        /// The stream with the goal.
        stream: Arc<Stream>,
        /// The splits and merges to begin. There is at least one.
        steps: Vec<Step>,
    },
    /// Clear the goal of a stream that has reached it.
    Reach {
        /// The stream with the goal.
        stream: Arc<Stream>,
    },
}

/// Identifies a piece of work. The driver runs at most one with the same key at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The work that begins steps toward a stream's goal, or clears the goal.
    Goal(Incarnation),
    /// A reshard.
    Reshard(Incarnation, ShardId),
}

impl Work {
    pub(super) fn key(&self) -> Key {
        match self {
            Work::Finish { stream, reshard } => Key::Reshard(stream.incarnation, *reshard),
            Work::Begin { stream, .. } | Work::Reach { stream } => Key::Goal(stream.incarnation),
        }
    }

    pub(super) fn stream(&self) -> &Arc<Stream> {
        match self {
            Work::Finish { stream, .. } | Work::Begin { stream, .. } | Work::Reach { stream } => {
                stream
            }
        }
    }

    /// When the reshard was begun. Work on a goal gets the earliest possible time, because it is
    /// quick and should go first.
    fn since(&self) -> Timestamp {
        let Work::Finish { stream, reshard } = self else { return Timestamp::default() };
        let reshard = stream.reshards.iter().find(|one| one.id() == *reshard);
        reshard.map(|reshard| reshard.begun).unwrap_or_default()
    }
}

/// Lists all the work of a view. New reshards toward a goal are listed only while fewer than
/// `AT_ONCE` are under way.
pub(super) fn work(view: &View) -> Vec<Work> {
    let served = || view.streams.values().filter(|stream| is_served(stream));
    let under_way: usize = served().map(|stream| stream.reshards.len()).sum();
    let mut room = AT_ONCE.saturating_sub(under_way);

    let mut work = Vec::new();
    for stream in served() {
        for reshard in &stream.reshards {
            work.push(Work::Finish { stream: stream.clone(), reshard: reshard.id() });
        }
        if stream.goal.is_none() {
            continue;
        }

        let mut steps = rescale_plan::next(stream);
        let has_reached_goal = steps.is_empty() && stream.reshards.is_empty();
        if has_reached_goal {
            work.push(Work::Reach { stream: stream.clone() });
        }

        steps.truncate(room);
        room -= steps.len();
        if !steps.is_empty() {
            work.push(Work::Begin { stream: stream.clone(), steps });
        }
    }
    work
}

/// Whether a stream's shards take records.
pub(super) fn is_served(stream: &Stream) -> bool {
    matches!(stream.status, StreamStatus::Active | StreamStatus::Updating)
}

/// Picks the work to start in addition to what is `running`. Work that failed least goes first,
/// then the oldest, so that work that keeps failing does not hold up other work.
pub(super) fn admit(
    mut work: Vec<Work>,
    running: &BTreeSet<Key>,
    retries: &Retries<Key>,
    now: Instant,
) -> Vec<Work> {
    let free = AT_ONCE.saturating_sub(running.len());
    work.retain(|one| !running.contains(&one.key()) && retries.is_due(one.key(), now));
    work.sort_by_key(|one| (retries.times(one.key()), one.since(), one.key()));
    work.truncate(free);
    work
}
