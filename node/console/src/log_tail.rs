//! One replica's own account of its log: the terms of its entries, and how far it is on disk and
//! committed.
//!
//! Invariants: it is read from memory when somebody asks, and has no key and no data of a record.
//! Fields are only added, because nodes of other releases pass it on. Must not compare replicas:
//! the page does.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::GroupId;

use super::{Console, Error};

const RESPONSE_TIME: Duration = Duration::from_secs(1);
const TERMS_MAX: usize = 32;
/// Far more than the entries that a leader appends beyond its commit point.
const UNCOMMITTED_MAX: usize = 64;

/// The identity of an entry.
#[derive(Clone, Serialize)]
pub(super) struct Entry {
    index: u64,
    term: u64,
    /// The ID of the leader that created it, as text because JavaScript would round it.
    author: String,
}

impl From<EntryId> for Entry {
    fn from(EntryId { term, node, index }: EntryId) -> Entry {
        Entry { index, term, author: node.to_string() }
    }
}

/// Why a node gives no account. Each text follows the node's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum Absence {
    #[error("has not opened this log")]
    NotOpen,
    #[error("does not respond")]
    Silent,
    #[error("is paused")]
    Paused,
    #[error("is dead")]
    Dead,
    #[error("is starting or busy")]
    Busy,
    #[error("refuses to show its log")]
    Refused,
}

impl From<Absence> for Value {
    fn from(absence: Absence) -> Value {
        json!({ "absent": absence.to_string() })
    }
}

impl Console {
    /// The account of the replica on the named node, or on this one. It is `{"absent": REASON}` if
    /// there is none.
    #[boxed]
    pub async fn log_tail(&self, group: GroupId, node: Option<String>) -> Result<Value, Error> {
        let account = match node.map(|name| self.place_of(&name)).transpose()? {
            Some(place) if place != self.me() => self.log_tail_at(place, group).await,
            _ => self.log_tail_here(group).ok_or(Absence::NotOpen),
        };
        Ok(account.unwrap_or_else(Value::from))
    }

    pub(super) async fn log_tail_at(&self, place: usize, group: GroupId) -> Result<Value, Absence> {
        self.account_at(place, format!("/console/api/log?group={group}")).await
    }

    pub(super) async fn account_at(&self, place: usize, path: String) -> Result<Value, Absence> {
        let request = Request::get(path);
        let response = async {
            self.ask(place, self.signed(place, request, b"")?, Bytes::new(), RESPONSE_TIME).await
        };
        let account: Value = match response.await.map_err(|_| Absence::Silent)? {
            (StatusCode::OK, body) => serde_json::from_slice(&body).unwrap_or_default(),
            (StatusCode::SERVICE_UNAVAILABLE, _) => return Err(Absence::Busy),
            _ => return Err(Absence::Refused),
        };
        // A container may have taken over the address of another one.
        let is_meant = account["node"] == self.member(place).name
            && account["cluster"] == self.parts.handles.router.members().cluster;
        (is_meant || account["absent"].is_string()).then_some(account).ok_or(Absence::Silent)
    }

    pub(super) fn log_tail_here(&self, group: GroupId) -> Option<Value> {
        let groups = &self.parts.groups;
        let log = self.parts.log.group(group);
        let status = groups.status(group)?;
        let members = self.parts.handles.router.members();

        // The puts first, so that the log is at least as new as their outcomes.
        let puts = self.probes.lock().of(group);
        let state = log.state();
        // The first attempt fails if the log is truncated in between.
        let (first, ends) = term_ends(&log).or_else(|| term_ends(&log))?;

        let committed = state.committed.map(|id| id.index);
        let uncommitted = (committed.map_or(first, |it| it + 1)..).map_while(|it| log.id(it));
        let acknowledged = uncommitted
            .take(UNCOMMITTED_MAX)
            .filter(|id| groups.ack_tracker().ack(group, *id).is_some());

        let name = |node| members.get(node).map(|member| &member.name);
        let terms =
            ends.iter().map(|id| json!({ "last": Entry::from(*id), "leader": name(id.node) }));
        Some(json!({
            "cluster": members.cluster,
            "node": name(members.me),
            "term": status.term,
            "leads": status.leader == Some(members.me),
            "has_lease": status.led_by().is_some(),
            "first": first,
            "terms": Value::from_iter(terms),
            "on_disk": log.durable(),
            "committed": committed,
            "acknowledged_early": Value::from_iter(acknowledged.map(|id| id.index)),
            "durability": groups.ack_tracker().levels().in_force,
            "faults": self.parts.faults.as_ref().map(|faults| faults.list_all()),
            "puts": puts,
        }))
    }
}

/// The index at which the newest terms of a log begin, and the last entry of each.
fn term_ends(log: &GroupLog) -> Option<(u64, Vec<EntryId>)> {
    let state = log.state();
    let first = state.purged.map_or(0, |id| id.index + 1);
    let Some(last) = state.last.filter(|id| id.index >= first) else {
        return Some((first, vec![]));
    };
    let mut older = log.lasts(first, last.index)?;
    let newest = older.split_off(older.len().saturating_sub(TERMS_MAX));
    Some((older.last().map_or(first, |id| id.index + 1), newest))
}
