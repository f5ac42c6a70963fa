//! The watermark: a second file that names the newest durable block, so that a log that was
//! shortened is not mistaken for one with a torn tail.
//!
//! It is written after each sync of the log and before anything is acknowledged. It is synced in
//! the background, and by the committer once for each segment. Invariants: it never names a block
//! that was not durable, and a new file is renamed into place only once it is complete.
//!
//! The file has three slots of 512 bytes. Each holds the log's id and a block number (8 bytes each,
//! little-endian), and a CRC-32C of the owner's name and those 16 bytes. Just before each sync of
//! this file, writing moves on to the next slot, so a power loss always leaves one slot intact.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tristream_base::disk::{Disk, File, Note, Open};

use super::Shared;

const SLOTS: u64 = 3;
const SLOT_BYTES: u64 = 512;
const FILE_BYTES: u64 = SLOTS * SLOT_BYTES;
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// Where the watermark of a log is.
#[derive(Clone, Debug)]
pub struct Watermark {
    path: PathBuf,
    salt: u32,
}

/// The log lacks blocks that were durable. It is wrapped in an `io::Error` of kind `InvalidData`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log had {had} durable blocks, and only {has} are left")]
pub struct Shortened {
    had: u64,
    has: u64,
}

impl Shortened {
    /// Extracts a `Shortened` from `error`, if it holds one.
    pub fn of(error: &io::Error) -> Option<Shortened> {
        error.get_ref()?.downcast_ref::<Shortened>().copied()
    }

    /// Fails if the log `has` fewer durable blocks than it once `had`.
    pub(super) fn check(had: u64, has: u64) -> io::Result<()> {
        if has < had {
            Err(io::Error::new(io::ErrorKind::InvalidData, Shortened { had, has }))
        } else {
            Ok(())
        }
    }
}

/// The content of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) log: u64,
    pub(super) block: u64,
}

impl Watermark {
    /// Describes the watermark file at `path`. The checksums include `owner`, so a new log ignores
    /// a file that was written for a different owner.
    pub fn new(path: PathBuf, owner: &str) -> Watermark {
        Watermark { path, salt: crc32c::crc32c(owner.as_bytes()) }
    }

    fn encode(&self, Mark { log, block }: Mark) -> Bytes {
        let mut bytes = Vec::with_capacity(20);
        bytes.put_u64_le(log);
        bytes.put_u64_le(block);
        bytes.put_u32_le(crc32c::crc32c_append(self.salt, &bytes));
        bytes.into()
    }

    /// The newest intact mark.
    fn decode(&self, file: &[u8]) -> Option<Mark> {
        let intact = file.chunks(SLOT_BYTES as usize).filter_map(|slot| {
            let mut fields = slot.get(..16)?;
            let mark = Mark { log: fields.get_u64_le(), block: fields.get_u64_le() };
            slot.starts_with(&self.encode(mark)).then_some(mark)
        });
        intact.max_by_key(|mark| mark.block)
    }

    /// Reads the newest mark. If the log has segments (`has_log`), a damaged file is an error,
    /// because the log may have lost blocks too.
    pub(super) async fn read(&self, disk: &dyn Disk, has_log: bool) -> io::Result<Option<Mark>> {
        let file = match disk.open(&self.path, Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mark = self.decode(&file.read_at(0, file.len()?.min(FILE_BYTES) as usize).await?);
        if mark.is_none() && has_log {
            let path = self.path.display();
            let why = format!("{path} is damaged, so the log may have lost blocks unnoticed");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(mark)
    }

    /// Opens or creates the file, and makes `mark` durable in all its slots.
    pub(super) async fn open(self, disk: &dyn Disk, mark: Mark) -> io::Result<Marker> {
        let draft = self.path.with_extension("new");
        let (file, is_new) = match disk.open(&self.path, Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let left_over = disk.open(&draft, Open::Existing);
                (left_over.or_else(|_| disk.open(&draft, Open::New))?, true)
            }
            file => (file?, false),
        };
        for slot in 0..SLOTS {
            file.write_synced(slot * SLOT_BYTES, vec![self.encode(mark)]).await?;
        }
        if is_new {
            disk.rename(&draft, &self.path)?;
        }
        if let Some(dir) = self.path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            disk.sync_dir(dir).await?;
        }
        Ok(Marker { watermark: self, file, log: mark.log, syncs: AtomicU64::new(0) })
    }
}

/// The open watermark.
pub(super) struct Marker {
    watermark: Watermark,
    file: Arc<dyn File>,
    log: u64,
    syncs: AtomicU64,
}

impl Marker {
    /// Prepares the write that records `block` in the watermark. It must be carried out only once
    /// `block` is durable.
    pub(super) fn note(&self, block: u64) -> Note {
        let offset = self.syncs.load(Ordering::Relaxed) % SLOTS * SLOT_BYTES;
        Note::new(self.file.clone(), offset, self.watermark.encode(Mark { log: self.log, block }))
    }

    /// Makes the newest mark durable.
    pub(super) async fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.file.sync().await.map_err(|error| {
            let path = self.watermark.path.display();
            io::Error::new(error.kind(), format!("cannot sync {path}: {error}"))
        })
    }

    /// The same where nothing waits for it. After a failure, the durable watermark lags until a
    /// later sync.
    pub(super) async fn sync_or_warn(&self) {
        if let Err(error) = self.sync().await {
            tracing::warn!(%error, "the watermark of the log lags until after the next write");
        }
    }
}

/// Syncs the watermark every `SYNC_EVERY`, if it has changed.
pub(super) async fn run(shared: Arc<Shared>) {
    let Some(marker) = &shared.marker else { return };
    let mut synced = None;
    while shared.ended.run_until_cancelled(shared.tasks.tick(SYNC_EVERY)).await.is_some() {
        let block = shared.durable_block.load(Ordering::Relaxed);
        if synced.replace(block) != Some(block) {
            marker.sync_or_warn().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(46), ..Default::default() })]

        #[test]
        fn a_damaged_slot_leaves_the_one_before(log: u64, block in 1..u64::MAX, at in 512..532usize, flip in 1..=255u8) {
            let watermark = Watermark::new(PathBuf::new(), "owner");
            let older = Mark { log, block: block - 1 };
            let newer = Mark { log, block };
            let mut file = watermark.encode(older).to_vec();
            file.resize(512, 0);
            file.extend(watermark.encode(newer));
            prop_assert_eq!(watermark.decode(&file), Some(newer));
            prop_assert_eq!(Watermark::new(PathBuf::new(), "other").decode(&file), None);
            prop_assert_eq!(watermark.decode(&file[..at]), Some(older));
            file[at] ^= flip;
            prop_assert_eq!(watermark.decode(&file), Some(older));
        }
    }
}
