//! The pool on a nearly full disk: it keeps no spare files, and sets aside the space for a restart.
//!
//! That space is the *ballast*, a file without data that is allocated once half of the disk's
//! free-space reserve is used up. Opening the pool removes it like any unfinished file, so a node
//! that has stopped on a full disk can start and delete a stream. Invariant: no failure here stops
//! the log. Must not know what segments hold.

use tristream_base::disk::{Open, Storage};

use super::Pool;

/// The size of the ballast is the reserve divided by this, but at most `START_BYTES`.
const BALLAST_PART: u64 = 16;
/// The free space that is enough for a node to start.
const START_BYTES: u64 = 64 << 20;

impl Pool {
    /// Notes a measurement of the disk. Returns whether [`Pool::adapt`] is due.
    pub(crate) fn set_storage(&self, storage: Storage) -> bool {
        let before = self.shared.state.lock().storage.replace(storage);
        storage.is_low || before.is_some_and(|before| before.is_low)
    }

    /// The newest measurement, if it found the disk nearly full.
    pub(crate) fn low(&self) -> Option<Storage> {
        self.shared.state.lock().storage.filter(|storage| storage.is_low)
    }

    /// Removes the ready files.
    pub(crate) fn shed(&self) {
        let ready = std::mem::take(&mut self.shared.state.lock().ready);
        for taken in ready {
            // If this fails, the next open finds the file.
            let _ = self.shared.disk.remove(&taken.path);
        }
    }

    pub(super) async fn make_room_to_start(&self) {
        let needed = START_BYTES.min(self.shared.segment_bytes);
        if self.shared.disk.space(&self.shared.dir).await.is_ok_and(|it| it.free_bytes < needed) {
            self.shed();
        }
    }

    /// Adapts the spare files and the ballast to the newest measurement.
    pub(crate) async fn adapt(&self) {
        let disk = &self.shared.disk;
        let state = &self.shared.state;
        // The number 0 is free for the ballast, because the pool numbers its other files from 1.
        let ballast = self.shared.path("fill", 0);
        let Some(Storage { reserve_bytes, .. }) = self.low() else {
            if std::mem::take(&mut state.lock().has_ballast) {
                let _ = disk.remove(&ballast);
            }
            return;
        };
        self.shed();
        let bytes = START_BYTES.min(reserve_bytes / BALLAST_PART);
        let free = disk.space(&self.shared.dir).await.map_or(0, |space| space.free_bytes);
        if (2 * bytes..reserve_bytes / 2).contains(&free)
            && !std::mem::replace(&mut state.lock().has_ballast, true)
            && let Err(error) =
                async { disk.open(&ballast, Open::New)?.allocate(bytes).await }.await
        {
            self.shared.drop_free(&ballast, &error);
        }
    }
}
