//! The definitions of queues. Their delivery state is in the tables' group.
//!
//! An on-disk format like the commands (`command.rs`). Invariant: the stream of a queue exists and
//! is on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::{Incarnation, StreamName, Timestamp};

use super::{Stream, View};

/// A queue on a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// Random, so that not even a restored cluster uses it again.
    pub id: u64,
    /// Unique within its scope.
    pub name: String,
    /// Its account and region, unless they are the cluster's own.
    pub scope: Option<(String, String)>,
    /// The stream that it delivers.
    pub stream: StreamName,
    /// Which stream of that name.
    pub incarnation: Incarnation,
    /// When it was created.
    pub created: Timestamp,
    /// Where it begins.
    pub start: QueueStart,
    /// Whether its starting positions are stored.
    pub is_active: bool,
    /// The visibility timeout of a receive that names none.
    pub visibility_seconds: u32,
    /// The receives after which a record becomes a dead letter, if it ever does.
    pub receives_max: Option<u32>,
    /// The user's labels.
    pub tags: BTreeMap<String, String>,
    /// The resource policy, as it was put.
    pub policy: Option<String>,
    /// Signs its receipt handles, and is never shown.
    pub secret: [u64; 2],
}

/// Where a queue begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueStart {
    /// At the oldest record.
    TrimHorizon,
    /// At its creation.
    Latest,
    /// At a time in the past.
    At(Timestamp),
}

/// A change of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum QueueChange {
    /// Adds the queue.
    Create(Arc<Queue>),
    /// Notes that its starting positions are stored.
    Activate,
    /// Sets the attributes that are given.
    Attributes {
        /// See [`Queue::visibility_seconds`].
        visibility_seconds: Option<u32>,
        /// See [`Queue::receives_max`]. 0 turns dead letters off.
        receives_max: Option<u32>,
    },
    /// Adds, replaces and removes tags.
    Tags {
        /// The tags to add or replace.
        set: BTreeMap<String, String>,
        /// The keys to remove.
        remove: BTreeSet<String>,
    },
    /// Sets or removes the resource policy.
    Policy {
        /// The policy, or `None` to remove it.
        text: Option<String>,
    },
    /// Removes the queue.
    Delete,
}

impl Queue {
    /// A queue in the scope of its stream, with AWS's defaults. It has no ID, secret or creation
    /// time yet.
    pub fn new(name: impl Into<String>, stream: &Stream) -> Queue {
        Queue {
            id: 0,
            name: name.into(),
            scope: stream
                .name
                .scope()
                .map(|(account, region)| (account.to_owned(), region.to_owned())),
            stream: stream.name.clone(),
            incarnation: stream.incarnation,
            created: Timestamp::default(),
            start: QueueStart::Latest,
            is_active: false,
            visibility_seconds: 30,
            receives_max: Some(6),
            tags: BTreeMap::new(),
            policy: None,
            secret: [0; 2],
        }
    }
}

impl View {
    /// The queues on a stream.
    pub fn queues_of(&self, stream: &StreamName) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.values().filter(move |queue| queue.stream == *stream)
    }
}
