//! Reads a faulty entry from the disk again, because a disk may have returned wrong bytes only
//! once.
//!
//! Invariant: an entry stops being faulty only if it matches its id and its checksums, at the place
//! that the index still gives it. Must not know the peers.

use tristream_boxed::boxed;

use super::is_entry;
use crate::GroupLog;
use crate::group::Place;
use crate::repair::lies_at;
use crate::segment::footer::offset_of;

impl GroupLog {
    /// Returns whether the faulty entry has turned out to be intact, and is now readable.
    #[boxed]
    pub async fn read_again(&self, index: u64) -> bool {
        self.clear_if_intact(index).await.is_some()
    }

    async fn clear_if_intact(&self, index: u64) -> Option<()> {
        let id = self.id(index)?;
        let place = self.place(index).await?;
        let head = self.shared.frame_at(place).await.ok()??.head;

        let mut state = self.shared.state.lock();
        if !is_entry(&head, self.group, id) || !lies_at(&state, self.group, id, place) {
            return None;
        }
        state.groups.get_mut(&self.group)?.faulty.remove(&index).map(drop)
    }

    /// Where an entry is stored, according to the index or to its segment's footer.
    async fn place(&self, index: u64) -> Option<Place> {
        let (run, trailer) = {
            let state = self.shared.state.lock();
            let group = state.groups.get(&self.group)?;
            if let Some(place) = group.place(index) {
                return Some(place);
            }
            let run = *group.run(index)?;
            (run, state.segments.get(&run.segment)?.trailer()?)
        };

        let file = self.shared.file(run.segment).ok()??;
        let row = run.table_at + (index - run.first);
        let position = trailer.read_positions(&*file, row, 1).await.ok()?.pop()?;
        Some(Place { segment: run.segment, offset: offset_of(position) })
    }
}
