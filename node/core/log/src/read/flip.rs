//! Fault injection: corrupts one entry on disk.
//!
//! Invariant: only the payload of that entry changes. Must not know whether a peer can repair it.

use std::io;

use tristream_boxed::boxed;

use super::{Chunk, is_entry, plan};
use crate::fetch::{fetch_head, fetch_payload};
use crate::segment::footer::offset_of;
use crate::{Faulty, GroupLog};

impl GroupLog {
    /// Flips a bit in the stored payload of an entry, and reads the entry, which marks it as
    /// faulty. Returns `false` if the entry is not on disk and intact, or if compaction has moved
    /// it meanwhile.
    #[boxed]
    pub async fn flip_bit(&self, index: u64) -> io::Result<bool> {
        let shared = &self.shared;
        let group = self.group;
        let Some(id) = self.id(index) else { return Ok(false) };
        self.evict(index);
        let chunk = plan(&shared.state.lock(), group, index..index + 1, 1)?;
        let (Chunk::Places { segment, salt, .. } | Chunk::Run { segment, salt, .. }) = chunk else {
            return Ok(false);
        };
        let Some(file) = shared.file(segment)? else { return Ok(false) };
        let offset = match chunk {
            Chunk::Places { wanted, .. } => wanted.first().map(|it| it.1.offset),
            Chunk::Run { trailer, table_at, .. } => {
                trailer.read_positions(&*file, table_at, 1).await?.pop().map(offset_of)
            }
            _ => None,
        };
        let Some(offset) = offset else { return Ok(false) };
        let head = fetch_head(&*file, salt, offset).await?;
        let Some(head) = head.filter(|it| is_entry(it, group, id)) else { return Ok(false) };
        let payload = fetch_payload(&*file, offset, &head).await?.unwrap_or_default();
        let Some(last) = payload.last() else { return Ok(false) };
        let at = offset + u64::from(head.payload_at) + u64::from(head.len) - 1;
        file.write_at(at, vec![vec![last ^ 1].into()]).await?;
        drop(file);
        match self.read(index..index + 1, 1).await {
            Err(error) if Faulty::of(&error).is_some() => Ok(true),
            read => read.map(|_| false),
        }
    }

    /// Drops a durable entry from the hot cache.
    fn evict(&self, index: u64) {
        let state = &mut *self.shared.state.lock();
        let Some(group) = state.groups.get_mut(&self.group) else { return };
        if let Some(slot) = group.slot_mut(index).filter(|slot| slot.place.is_some()) {
            state.hot_cache.forget(slot);
            slot.payload = None;
            group.drop_cold();
        }
    }
}
