//! The sessions of members with this node, during one term in which it leads the tables.
//!
//! Invariants: a group has one coordinator while it has a session. When the term ends, all sessions
//! end and no member's item is removed, so the members keep their shards under the next leader.
//! Must not know the items.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_router::Error;
use tristream_router::Reads;

use super::items::Key;
use super::seat::{Assignment, News, Seat};
use super::{Refusal, Roll, SILENCE_MAX, Term, coordinator};
use crate::tables::Tables;

/// The most members of one group.
const MEMBERS_MAX: usize = 256;
/// The most members of all groups together.
const SESSIONS_MAX: usize = 4_096;

/// A member's session. The member leaves its group when this is dropped.
pub struct Session {
    term: Arc<Term>,
    key: Key,
    member: String,
    news: watch::Receiver<News>,
}

impl Session {
    /// The next assignment. An error ends the session.
    #[boxed]
    pub async fn next(&mut self) -> Result<Assignment, Refusal> {
        loop {
            self.news.changed().await.map_err(|_| Refusal::NotLeader(None))?;
            if let Some(news) = self.news.borrow_and_update().clone() {
                return Ok(news?);
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(roll) = self.term.groups.lock().get_mut(&self.key) {
            // The member may have opened a newer session.
            let is_own = |seat: &Seat| seat.news.subscribe().same_channel(&self.news);
            if roll.seats.get(&self.member).is_some_and(is_own) {
                roll.seats.remove(&self.member);
                roll.wake.notify_one();
            }
        }
    }
}

impl Term {
    pub(super) fn begin(reads: Reads, tables: Tables, tasks: Tasks) -> Arc<Term> {
        let grace_end = Instant::now() + SILENCE_MAX;
        Arc::new(Term {
            router: tables.router.clone(),
            reads,
            tables,
            grace_end,
            creating: tokio::sync::Mutex::default(),
            tasks,
            ended: CancellationToken::new(),
            groups: Mutex::default(),
        })
    }

    pub(super) fn end(&self) {
        self.ended.cancel();
        self.groups.lock().clear();
    }

    /// Opens a session, which replaces an earlier one of the member.
    pub(super) fn seat(
        self: &Arc<Self>,
        key: Key,
        member: String,
        seat: Seat,
    ) -> Result<Session, Refusal> {
        let mut groups = self.groups.lock();
        if self.ended.is_cancelled() {
            return Err(Refusal::NotLeader(None));
        }
        let sessions: usize = groups.values().map(|roll| roll.seats.len()).sum();
        let roll = self.roll(&mut groups, &key);
        if !roll.seats.contains_key(&member) {
            let full = |what: String| Err(Error::ChangeLimit(what).into());
            if roll.seats.len() >= MEMBERS_MAX {
                return full(format!("group {} has {MEMBERS_MAX} members, the limit", key.name));
            }
            if sessions >= SESSIONS_MAX {
                return full(format!("all groups have {SESSIONS_MAX} members together, the limit"));
            }
        }
        let news = seat.news.subscribe();
        roll.seats.insert(member.clone(), seat);
        roll.wake.notify_one();
        Ok(Session { term: self.clone(), key, member, news })
    }

    /// Starts the group's coordinator, unless it is already running.
    pub(super) fn visit(self: &Arc<Self>, key: Key) {
        self.roll(&mut self.groups.lock(), &key);
    }

    /// Makes the group's coordinator, if it runs, read the items again.
    pub(super) fn wake(&self, key: &Key) {
        if let Some(roll) = self.groups.lock().get(key) {
            roll.wake.notify_one();
        }
    }

    pub(super) fn seats(&self, key: &Key) -> BTreeMap<String, Seat> {
        self.groups.lock().get(key).map(|roll| roll.seats.clone()).unwrap_or_default()
    }

    /// Whether the group's coordinator may end, because the group has no session. If so, it must
    /// end.
    pub(super) fn retire(&self, key: &Key) -> bool {
        let mut groups = self.groups.lock();
        let is_empty = groups.get(key).is_none_or(|roll| roll.seats.is_empty());
        if is_empty {
            groups.remove(key);
        }
        is_empty
    }

    fn roll<'a>(self: &Arc<Self>, groups: &'a mut BTreeMap<Key, Roll>, key: &Key) -> &'a mut Roll {
        groups.entry(key.clone()).or_insert_with(|| {
            let roll = Roll::default();
            let parts = (self.clone(), key.clone(), roll.wake.clone());
            self.tasks.spawn_loop("group coordinator", parts, |(term, key, wake)| async move {
                let work = coordinator::run(term.clone(), key, wake);
                term.ended.run_until_cancelled(Box::pin(work)).await;
            });
            roll
        })
    }
}
