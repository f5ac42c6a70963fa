//! Turns what the nodes say of a stream, again and again, into notes of what has changed.
//!
//! Pure. Invariant: a node counts as a shard's leader only while it says so itself; of two that do,
//! the one that more nodes name. Must not know how nodes are asked.

use std::collections::BTreeMap;

use super::{Note, Shard};
use crate::domain::{MapVersion, NodeId, ShardId, ShardMap};

/// A stream as one node sees it.
#[derive(Clone, Debug)]
pub struct Sight {
    /// The node.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Its shard map.
    pub map: ShardMap,
    /// The leaders that it knows.
    pub leaders: BTreeMap<ShardId, NodeId>,
}

/// What has been noted of a stream.
#[derive(Debug, Default)]
pub struct Changes {
    version: Option<MapVersion>,
    /// The open shards, and the zones that lead them.
    open: BTreeMap<ShardId, Option<String>>,
}

impl Changes {
    /// Takes the sights of all nodes that answer, and gives what is new in them.
    pub fn notes(&mut self, sights: &[&Sight]) -> Vec<Note> {
        let mut notes = Vec::new();
        let newest = sights.iter().map(|sight| &sight.map).max_by_key(|map| map.version());
        if let Some(map) = newest.filter(|map| Some(map.version()) > self.version) {
            let mut before = std::mem::take(&mut self.open);
            let opened = map.open().filter(|shard| !before.contains_key(&shard.id));
            let opened: Vec<Shard> = opened.map(Shard::from).collect();
            notes.extend((!opened.is_empty()).then_some(Note::Map { opened }));
            self.open
                .extend(map.open().map(|shard| (shard.id, before.remove(&shard.id).flatten())));
            self.version = Some(map.version());
        }
        let mut leaders = BTreeMap::new();
        for (shard, noted) in &mut self.open {
            let names = |sight: &Sight, node| sight.leaders.get(shard) == Some(&node);
            let votes = |node| sights.iter().filter(|sight| names(sight, node)).count();
            let claims = sights.iter().filter(|sight| names(sight, sight.node));
            let leader = claims.max_by_key(|sight| votes(sight.node)).map(|sight| &sight.zone);
            if leader != noted.as_ref() {
                *noted = leader.cloned();
                leaders.insert(shard.to_string(), noted.clone());
            }
        }
        notes.extend((!leaders.is_empty()).then_some(Note::Leaders { leaders }));
        notes
    }
}
