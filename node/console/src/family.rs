//! One node's account of a few related shards: their place in its shard map, and its logs of them.
//!
//! Invariants: the logs are at least as new as the map, and have no key and no data of a record.
//! Fields are only added. Must not compare nodes: the page does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use tristream_base::faults::Halt;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId, Shard, ShardId, StreamName};
use tristream_raft::Ballot;
use tristream_state::metadata::{Stream, View};

use super::log_tail::{Absence, Entry};
use super::{Console, Error};

const SHARDS_MAX: usize = 4;
const INDEXES_MAX: usize = 64;
/// So many entries at the end of a log get a label without being asked for.
const LABELED_TAIL: u64 = 16;
/// The same at the beginning of a child's log, where it is opened.
const LABELED_HEAD: u64 = 8;

/// A question about some shards of a stream.
pub struct Family {
    stream: StreamName,
    shards: Vec<u32>,
    indexes: Vec<u64>,
}

impl Family {
    /// `indexes` are those of further entries that need a label.
    pub fn new(stream: StreamName, shards: Vec<u32>, indexes: Vec<u64>) -> Result<Family, Error> {
        if shards.len() > SHARDS_MAX || indexes.len() > INDEXES_MAX {
            let why = format!("ask for at most {SHARDS_MAX} shards and {INDEXES_MAX} entries");
            return Err(Error::Invalid(why));
        }
        Ok(Family { stream, shards, indexes })
    }

    fn has(&self, shard: &ShardId) -> bool {
        self.shards.contains(&shard.index())
    }

    fn shards_in<'a>(&self, view: &'a View) -> Vec<&'a Shard> {
        let Some(stream) = view.streams.get(&self.stream) else { return vec![] };
        stream.all_shards().filter(|shard| self.has(&shard.id)).collect()
    }

    /// These shards with their siblings and children, and the parents of all of those.
    fn relatives<'a>(&self, stream: &'a Stream) -> Vec<&'a Shard> {
        let asked = stream.all_shards().filter(|shard| self.has(&shard.id));
        let mut ids: BTreeSet<ShardId> = asked.flat_map(with_parents).collect();

        let is_child = |shard: &&Shard| shard.parents.iter().any(|parent| ids.contains(parent));
        let children: Vec<&Shard> = stream.all_shards().filter(is_child).collect();
        ids.extend(children.into_iter().flat_map(with_parents));

        stream.all_shards().filter(|shard| ids.contains(&shard.id)).collect()
    }

    fn path(&self) -> String {
        let mut path = "/console/api/family?stream=".to_owned();
        path.extend(self.stream.to_string().bytes().map(|byte| format!("%{byte:02X}")));
        path.extend(self.shards.iter().map(|shard| format!("&shard={shard}")));
        path.extend(self.indexes.iter().map(|index| format!("&index={index}")));
        path
    }
}

fn with_parents(shard: &Shard) -> impl Iterator<Item = ShardId> {
    shard.parents.iter().copied().chain([shard.id])
}

impl Console {
    /// The account of the named node, or of this one. It is `{"absent": REASON}` if there is none.
    #[boxed]
    pub async fn family(
        self: &Arc<Self>,
        family: Family,
        node: Option<String>,
    ) -> Result<Value, Error> {
        let place = node.map(|name| self.place_of(&name)).transpose()?;
        let Some(place) = place.filter(|place| *place != self.me()) else {
            return Ok(self.family_here(&family));
        };

        Ok(match self.account_at(place, family.path()).await {
            Ok(account) => account,
            Err(Absence::Silent) => self.why_silent(place).await.into(),
            Err(absence) => absence.into(),
        })
    }

    async fn why_silent(self: &Arc<Self>, place: usize) -> Absence {
        match self.halt_of(place).await.map(|halted| halted.how) {
            Some(Halt::Pause) => Absence::Paused,
            Some(Halt::Kill) => Absence::Dead,
            None => Absence::Silent,
        }
    }

    fn family_here(&self, family: &Family) -> Value {
        let view = self.parts.handles.router.view();
        let stream = view.streams.get(&family.stream).map(|stream| {
            let relatives = family.relatives(stream).into_iter();
            json!({
                "incarnation": stream.incarnation.0.to_string(),
                "status": stream.status,
                "next_shard": stream.next_shard,
                "last_put": self.probes.lock().last_number(stream),
                "shards": Value::from_iter(relatives.map(|it| self.mapped(&view, stream, it))),
            })
        });

        let mut logs = BTreeMap::new();
        for shard in family.shards_in(&view) {
            let log = self.shard_log(shard, &family.indexes);
            logs.insert(shard.id.index(), log.unwrap_or_else(|| Absence::NotOpen.into()));
        }

        let members = self.parts.handles.router.members();
        json!({
            "cluster": members.cluster,
            "node": self.name_of(members.me),
            "map": { "applied": view.applied, "stream": stream },
            "logs": logs,
        })
    }

    /// What the metadata says of a shard.
    fn mapped(&self, view: &View, stream: &Stream, shard: &Shard) -> Value {
        let state = match stream.map.get(shard.id) {
            None => "planned",
            Some(published) if published.is_open() => "open",
            Some(_) => "closed",
        };
        let nodes = shard.replicas.iter().filter_map(|node| self.name_of(view.in_place_of(*node)));
        json!({
            "id": shard.id,
            "state": state,
            "parents": shard.parents,
            "first": shard.range.first,
            "last": shard.range.last,
            "nodes": Value::from_iter(nodes),
        })
    }

    /// The account of `log_tail`, with what only a shard has.
    fn shard_log(&self, shard: &Shard, indexes: &[u64]) -> Option<Value> {
        let groups = &self.parts.groups;
        // These come first, so that the log has the entries that they stand for.
        let replica = self.parts.handles.router.local_shard(shard.group)?;
        let sealed = replica.retained().sealed;
        let awaits_parents = replica.awaits_parents();
        let confirmed = self.confirmations(shard.group);

        let mut log = self.log_tail_here(shard.group)?;
        log["sealed"] = json!(sealed);
        log["awaits_parents"] = json!(awaits_parents);
        log["confirmed"] = json!(confirmed);
        log["is_dormant"] = json!(groups.is_dormant(shard.group));
        log["is_learner"] = json!(replica.is_learner());
        log["labels"] = self.labels_of(shard, indexes);
        log["ballots"] =
            groups.watch_ballots(shard.group).iter().map(|it| self.ballot(it)).collect();
        Some(log)
    }

    /// On the leader: up to which entry each node has told it that its log is on disk.
    fn confirmations(&self, group: GroupId) -> BTreeMap<String, Option<u64>> {
        let matched = self.parts.groups.status(group).unwrap_or_default().matched;
        matched.into_iter().filter_map(|(node, index)| Some((self.name_of(node)?, index))).collect()
    }

    fn labels_of(&self, shard: &Shard, indexes: &[u64]) -> Value {
        let log = self.parts.log.group(shard.group);
        let last = log.state().last.map_or(0, |id| id.index);
        let mut wanted = BTreeSet::from_iter(last.saturating_sub(LABELED_TAIL)..=last);
        wanted.extend(indexes);
        if !shard.parents.is_empty() {
            wanted.extend(1..=LABELED_HEAD);
        }

        let labels = self.labels.of(&log, wanted, &self.parts.tasks);
        labels.into_iter().map(|(id, label)| json!([Entry::from(id), label])).collect()
    }

    fn ballot(&self, ballot: &Ballot) -> Value {
        let candidate = self.name_of(ballot.candidate);
        json!({
            "term": ballot.term,
            "candidate": candidate.unwrap_or_else(|| format!("node {}", ballot.candidate)),
            "is_pre_vote": ballot.is_pre_vote,
            "is_invited": ballot.is_invited,
            "candidate_last": ballot.candidate_last.map(Entry::from),
            "own_last": ballot.own_last.map(Entry::from),
            // 1 if this replica's log is ahead of the candidate's, and -1 if it is behind.
            "comparison": ballot.own_last.cmp(&ballot.candidate_last) as i8,
            "decision": ballot.decision,
        })
    }

    fn name_of(&self, node: NodeId) -> Option<String> {
        self.parts.handles.router.members().get(node).map(|member| member.name.clone())
    }
}
