//! A consumer that reads a stream from its beginning: the real walker, and a position in each shard
//! that it has opened.

use std::collections::{BTreeMap, BTreeSet};

use tristream_base::planted;
use tristream_client::{Start, Walker};
use tristream_proto::domain::ShardId;
use tristream_state::metadata::Stream;

use crate::group::{Group, Stored};
use crate::{Refusal, require};

#[derive(Clone, Debug)]
pub(crate) struct Reader {
    walker: Walker,
    /// How many records it has of each shard that it is reading.
    pub(crate) positions: BTreeMap<ShardId, usize>,
    pub(crate) ended: BTreeSet<ShardId>,
}

impl Reader {
    pub(crate) fn start(stream: &Stream) -> Reader {
        let walker = Walker::new(stream.map.shards(), Start::TrimHorizon);
        let mut reader = Reader { walker, positions: BTreeMap::new(), ended: BTreeSet::new() };
        reader.open();
        reader
    }

    /// The next record of a shard, or `None` for its end.
    pub(crate) fn read(
        &mut self,
        stream: &Stream,
        group: &Group,
    ) -> Result<Option<Stored>, Refusal> {
        let shard = group.shard.id;
        let position =
            self.positions.get_mut(&shard).ok_or("the reader has not opened the shard")?;
        if let Some(record) = group.records.get(*position) {
            *position += 1;
            return Ok(Some(*record));
        }
        let is_closed = group.is_closed_in(&stream.map) || planted!(EndBeforePublish);
        require(is_closed && group.machine.sealed().is_some(), "the shard has nothing new")?;
        self.positions.remove(&shard);
        self.ended.insert(shard);
        self.walker.ended(shard, &Vec::from_iter(stream.children_of(shard).cloned()));
        self.open();
        Ok(None)
    }

    fn open(&mut self) {
        while let Some((shard, _)) = self.walker.next() {
            self.positions.insert(shard.id, 0);
        }
    }
}
