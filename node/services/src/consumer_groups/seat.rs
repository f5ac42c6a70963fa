//! What the coordinator of a group tells a member, and the channel that carries it.

use tokio::sync::watch;
use tristream_proto::domain::{ReadFrom, Shard, StreamName};
use tristream_router::Error;

use super::items::Lease;

/// The shards that a member holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The name of the cluster.
    pub cluster: String,
    /// The stream's name in the metadata.
    pub stream: StreamName,
    /// Distinguishes the group from earlier ones of its name.
    pub instance: u64,
    /// The shards, by rising id.
    pub shards: Vec<Held>,
}

/// A shard of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The shard.
    pub shard: Shard,
    /// Its item.
    pub lease: Lease,
    /// Whether the member is asked to release it.
    pub is_recalled: bool,
}

/// The newest message for a member, if there is any yet.
pub(super) type News = Option<Result<Assignment, Error>>;

/// The coordinator's side of a session.
#[derive(Clone)]
pub(super) struct Seat {
    /// Where the group begins if this member creates it.
    pub(super) start: ReadFrom,
    instance: Option<u64>,
    pub(super) news: watch::Sender<News>,
}

impl Seat {
    pub(super) fn new(instance: Option<u64>, start: ReadFrom) -> Seat {
        Seat { start, instance, news: watch::Sender::new(None) }
    }

    /// The instance of the group that the member has joined. `None` for a new member.
    pub(super) fn instance(&self) -> Option<u64> {
        match &*self.news.borrow() {
            Some(Ok(assignment)) => Some(assignment.instance),
            _ => self.instance,
        }
    }

    /// Sends an assignment if it has changed, or an error that ends the session.
    pub(super) fn tell(&self, news: Result<Assignment, Error>) {
        self.news.send_if_modified(|told| {
            let is_new = told.as_ref().is_none_or(|told| told.is_ok() && *told != news);
            if is_new {
                *told = Some(news);
            }
            is_new
        });
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(*self.news.borrow(), Some(Err(_)))
    }
}
