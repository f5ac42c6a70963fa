//! Files for new segments, written from end to end before they are needed.
//!
//! An fsync of a file that grows also commits the file system's journal; an fsync of a file whose
//! bytes were all written once does not. So the pool keeps a few fully written files ready: old
//! segments that compaction dropped, and one file that it fills with zeros in the background.
//!
//! Owns the names `free-N.tmp` (ready), `fill-N.tmp` (being filled) and `new-N.tmp` (taken when
//! none was ready). A taken file keeps its name until the committer renames it: a crash before that
//! leaves no segment. Invariants: after a power loss, no ready file also has the name of a segment;
//! no commit waits for a file to be filled. Must not know what segments hold.
//!
//! A ready file begins with the *ready mark* shown below. The pool writes it once the file's new
//! name is durable, and the header of the next segment overwrites it. A `free-N.tmp` without it may
//! be a second name of a segment, left by a power loss during a rename. Opening the pool therefore
//! removes that name and does not change the file's bytes.
//!
//! ```text
//!  0  8 bytes  "TSLOGFRE"
//!  8  u64      the file's length
//! 16  12 bytes zero
//! 28  u32      crc32c of bytes 0..28
//! ```

mod low_disk;
mod pace;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tristream_base::disk::{Disk, File, Open, Storage};
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};

/// The most files that are kept ready. When the pool is full, it deletes a dropped segment instead
/// of reusing it.
const READY_MAX: usize = 2;
/// Zeros are written and synced in pieces of this size, so that a commit never waits behind a large
/// write.
const PIECE_BYTES: u64 = 1 << 20;
/// A file is filled with zeros only if at least `1 / SPARE_PART` of the disk stays free afterwards.
const SPARE_PART: u64 = 10;
/// A dropped segment's file is reused only if it is at most `segment_bytes / SHORT_PART` shorter
/// than a full segment.
const SHORT_PART: u64 = 16;
const MARK_BYTES: usize = 32;
const MARK_MAGIC: &[u8; 8] = b"TSLOGFRE";

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

const _: () = assert!(PIECE_BYTES.is_multiple_of(ZEROS.len() as u64));

/// The ready files of a log. Dropping the pool ends its background work at the next step.
pub(super) struct Pool {
    shared: Arc<Shared>,
    _ends: DropGuard,
}

/// A file to write a segment into. Its existing content is meaningless.
pub(super) struct Taken {
    /// Empty, or as long as a segment and written once from end to end.
    pub(super) file: Arc<dyn File>,
    /// Its temporary name, to be renamed when the segment's header is durable.
    pub(super) path: PathBuf,
}

struct Shared {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    metrics: Arc<Metrics>,
    state: Mutex<State>,
    /// Wakes the filling task.
    wanted: Notify,
    /// How many bytes the log has written so far.
    written: AtomicU64,
    /// The average size of its recent blocks.
    block_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    ready: Vec<Taken>,
    /// Files that are being made ready.
    coming: usize,
    /// The counter that numbers the names of the pool's files.
    next: u64,
    /// Whether a file was taken before. The first `take` does not start filling another file,
    /// because a log that never fills its first segment needs no second one.
    took: bool,
    /// The newest measurement of the disk.
    storage: Option<Storage>,
    has_ballast: bool,
}

impl Pool {
    /// Takes over the ready files in `dir`, which must exist, and removes unfinished ones. Call it
    /// after recovery has read the segments, and before any is written.
    ///
    /// # Errors
    /// Fails on a disk error. Retrying is safe.
    pub(super) async fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        segment_bytes: u64,
        tasks: &Tasks,
        metrics: Arc<Metrics>,
    ) -> io::Result<Pool> {
        let state = recover(&*disk, &dir, segment_bytes).await?;
        let state = Mutex::new(state);
        let wanted = Notify::new();
        let written = AtomicU64::new(0);
        let shared = Arc::new(Shared {
            disk,
            dir,
            segment_bytes,
            metrics,
            state,
            wanted,
            written,
            block_bytes: AtomicU64::new(0),
        });
        let ended = CancellationToken::new();
        let work = fill_when_wanted(Arc::clone(&shared), ended.clone());
        tasks.spawn(Kind::LogMaintenance, work);
        let pool = Pool { shared, _ends: ended.drop_guard() };
        pool.make_room_to_start().await;
        Ok(pool)
    }

    /// A file for a segment of about `bytes`: a ready one if there is one and it is long enough,
    /// else a new, empty one. Never waits. The next `open` removes a file that was taken and not
    /// used.
    ///
    /// # Errors
    /// Fails if the new file cannot be created.
    pub(super) fn take(&self, bytes: u64) -> io::Result<Taken> {
        let shared = &self.shared;
        let (ready, path) = {
            let mut state = shared.state.lock();
            let fits = bytes <= shared.segment_bytes;
            let ready = if fits { state.ready.pop() } else { None };
            let wanted = state.ready.is_empty() && std::mem::replace(&mut state.took, true);
            if wanted {
                shared.wanted.notify_one();
            }
            (ready, shared.path("new", state.number()))
        };
        match ready {
            Some(ready) => Ok(ready),
            None => Ok(Taken { file: shared.disk.open(&path, Open::New)?, path }),
        }
    }

    /// Starts to fill a file unless one is ready. The committer calls it when its segment is half
    /// full. Does not wait.
    pub(super) fn prepare(&self) {
        self.shared.wanted.notify_one();
    }

    /// Tells the pool the size of a block that the log wrote, which sets the speed of filling.
    pub(super) fn wrote(&self, bytes: u64) {
        self.shared.written.fetch_add(bytes, Ordering::Relaxed);
        let average = &self.shared.block_bytes;
        average
            .store(pace::average_block(average.load(Ordering::Relaxed), bytes), Ordering::Relaxed);
    }

    /// Whether the log's recent blocks are too large for zeros to pay.
    pub(super) fn is_bulk(&self) -> bool {
        self.shared.is_bulk()
    }

    /// Removes a segment durably, with its file.
    pub(super) async fn discard(&self, path: &Path, mut file: Arc<dyn File>) -> io::Result<()> {
        let unused = Arc::get_mut(&mut file).is_some();
        self.shared.disk.remove(path)?;
        self.shared.disk.sync_dir(&self.shared.dir).await?;

        if unused {
            // Closing the file would free its blocks on this thread, and stall other tasks for a
            // tenth of a second. After an error, the close still frees them.
            let _ = file.set_len(0).await;
        }
        Ok(())
    }

    /// Removes a segment durably. Its file becomes a ready one if it has the right length, the pool
    /// has room, and no reader holds `file`: a reader would see the bytes change.
    ///
    /// # Errors
    /// After a disk error, the segment may or may not still exist.
    pub(super) async fn give(&self, path: &Path, mut file: Arc<dyn File>) -> io::Result<()> {
        let shared = &self.shared;
        let unused = Arc::get_mut(&mut file).is_some();
        let coming = if unused && self.low().is_none() && shared.fits(&*file)? {
            Coming::reserve(shared, READY_MAX)
        } else {
            None
        };
        let Some(coming) = coming else { return self.discard(path, file).await };
        let free = shared.path("free", coming.number);
        shared.disk.rename(path, &free)?;
        // The removal of the segment's old name must be durable before the file is overwritten.
        shared.disk.sync_dir(&shared.dir).await?;
        match shared.make_ready(&*file).await {
            Ok(()) => coming.arrived(Taken { file, path: free }),
            Err(error) => shared.drop_free(&free, &error),
        }
        Ok(())
    }

    /// How many files are ready.
    #[cfg(test)]
    pub(super) fn ready(&self) -> usize {
        self.shared.state.lock().ready.len()
    }
}

/// A reserved place in the pool for a file that is being made ready. Dropping it frees the place.
struct Coming<'a> {
    shared: &'a Shared,
    number: u64,
}

impl Coming<'_> {
    /// Reserves a place, unless `upto` files are already ready or being prepared.
    fn reserve(shared: &Shared, upto: usize) -> Option<Coming<'_>> {
        let mut state = shared.state.lock();
        if state.ready.len() + state.coming >= upto {
            return None;
        }
        state.coming += 1;
        Some(Coming { shared, number: state.number() })
    }

    fn arrived(self, file: Taken) {
        self.shared.state.lock().ready.push(file);
    }
}

impl Drop for Coming<'_> {
    fn drop(&mut self) {
        self.shared.state.lock().coming -= 1;
    }
}

impl State {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

impl Shared {
    fn path(&self, kind: &str, number: u64) -> PathBuf {
        self.dir.join(format!("{kind}-{number}.tmp"))
    }

    /// Whether a dropped segment's file has a suitable length for reuse. A large block or footer
    /// may have made it longer than usual, and a file that grew with its blocks may be a little
    /// shorter.
    fn fits(&self, file: &dyn File) -> io::Result<bool> {
        let shortest = self.segment_bytes - self.segment_bytes / SHORT_PART;
        Ok((shortest..=2 * self.segment_bytes).contains(&file.len()?))
    }

    /// Whether the disk has room for a file of zeros.
    async fn has_room(&self) -> io::Result<bool> {
        let space = self.disk.space(&self.dir).await?;
        let reserve = self.state.lock().storage.map_or(0, |storage| storage.reserve_bytes);
        let spared = reserve.max(space.total_bytes / SPARE_PART);
        Ok(space.free_bytes >= spared.saturating_add(self.segment_bytes))
    }

    /// Truncates or extends an unused file to the segment size, and writes its ready mark.
    async fn make_ready(&self, file: &dyn File) -> io::Result<()> {
        let mut len = file.len()?;
        if len > self.segment_bytes {
            file.set_len(self.segment_bytes).await?;
        }
        while len < self.segment_bytes {
            let piece = PIECE_BYTES.min(self.segment_bytes - len);
            file.write_synced(len, zeros(piece)).await?;
            self.metrics.observe_zero_fill(piece);
            len += piece;
        }
        file.write_synced(0, vec![mark(self.segment_bytes)]).await
    }

    fn is_bulk(&self) -> bool {
        self.block_bytes.load(Ordering::Relaxed) >= pace::BULK_BLOCK_BYTES
    }

    fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Creates a file, fills it with zeros, and marks it as ready.
    async fn fill(&self, number: u64) -> io::Result<Taken> {
        let unfinished = self.path("fill", number);
        let path = self.path("free", number);
        let file = self.disk.open(&unfinished, Open::New)?;

        let filled = async {
            // Allocate it all at once, to avoid fragmentation and to notice a full disk early.
            file.allocate(self.segment_bytes).await?;

            let mut at = 0;
            let mut since = Instant::now();
            let mut written = self.written();
            let mut judged = (since, written);
            while at < self.segment_bytes {
                // Measure the log's speed over several pieces, because the log writes in bursts.
                while judged.0.elapsed() >= pace::OUTRUN_PAUSE {
                    let (then, before) =
                        std::mem::replace(&mut judged, (Instant::now(), self.written()));
                    if pace::is_outrun(judged.1 - before, judged.0 - then)
                        || judged.1 > before && self.is_bulk()
                    {
                        tokio::time::sleep(pace::OUTRUN_PAUSE).await;
                    }
                }

                let piece = PIECE_BYTES.min(self.segment_bytes - at);
                file.write_synced(at, zeros(piece)).await?;
                self.metrics.observe_zero_fill(piece);
                at += piece;

                let now = Instant::now();
                let by_now = self.written();
                let pause = pace::pause(piece, by_now - written, now - since);
                since = now;
                written = by_now;
                tokio::time::sleep(pause).await;
            }

            self.make_ready(&*file).await?;
            self.disk.rename(&unfinished, &path)
        };

        if let Err(error) = filled.await {
            self.drop_free(&unfinished, &error);
            return Err(error);
        }
        Ok(Taken { file, path })
    }

    /// Removes a file that did not become ready. If the removal fails too, the next `open` removes
    /// the file.
    fn drop_free(&self, path: &Path, error: &io::Error) {
        tracing::warn!(path = %path.display(), %error, "cannot prepare a file for the log: removing it");
        let _ = self.disk.remove(path);
    }
}

/// Fills a file whenever one is wanted and none is ready. After a failure, the log uses empty files
/// that grow as they are written, and the pool tries again when the next file is wanted.
async fn fill_when_wanted(shared: Arc<Shared>, ended: CancellationToken) {
    loop {
        tokio::select! {
            () = ended.cancelled() => return,
            () = shared.wanted.notified() => {}
        }
        match shared.has_room().await {
            Ok(true) => {}
            Ok(false) => continue,
            Err(error) => {
                tracing::warn!(%error, "no file is prepared for the log: the free disk space is unknown");
                continue;
            }
        }
        let Some(coming) = Coming::reserve(&shared, 1) else { continue };
        tokio::select! {
            () = ended.cancelled() => return,
            filled = shared.fill(coming.number) => {
                if let Ok(file) = filled {
                    coming.arrived(file);
                }
            }
        }
    }
}

/// Finds the ready files, and removes unfinished ones.
async fn recover(disk: &dyn Disk, dir: &Path, segment_bytes: u64) -> io::Result<State> {
    let mut state = State::default();
    let mut removed = false;
    for name in disk.list(dir)? {
        let Some((kind, number)) = parse(&name) else { continue };
        state.next = state.next.max(number);
        let path = dir.join(&name);
        if kind == "free" && state.ready.len() < READY_MAX {
            let file = disk.open(&path, Open::Existing)?;
            // An unreadable file is safe to remove, because pool files hold no data.
            if is_ready(&*file, segment_bytes).await.unwrap_or(false) {
                state.ready.push(Taken { file, path });
                continue;
            }
        }
        disk.remove(&path)?;
        removed = true;
    }
    if removed {
        disk.sync_dir(dir).await?;
    }
    Ok(state)
}

/// Kind and number in the name of a file of the pool.
fn parse(name: &str) -> Option<(&str, u64)> {
    let (kind, number) = name.strip_suffix(".tmp")?.split_once('-')?;
    let ours = matches!(kind, "free" | "fill" | "new");
    ours.then(|| Some((kind, number.parse::<u32>().ok()?.into()))).flatten()
}

/// Whether a file begins with the ready mark, regardless of its name.
pub(super) async fn is_marked(file: &dyn File) -> io::Result<bool> {
    if file.len()? < MARK_BYTES as u64 {
        return Ok(false);
    }
    let begin = file.read_at(0, MARK_BYTES).await?;
    Ok(begin == mark((&begin[8..16]).get_u64_le()))
}

async fn is_ready(file: &dyn File, segment_bytes: u64) -> io::Result<bool> {
    if file.len()? != segment_bytes {
        return Ok(false);
    }
    let begin = file.read_at(0, MARK_BYTES).await?;
    Ok(begin == mark(segment_bytes))
}

pub(super) fn mark(len: u64) -> Bytes {
    let mut to = BytesMut::with_capacity(MARK_BYTES);
    to.put_slice(MARK_MAGIC);
    to.put_u64_le(len);
    to.put_bytes(0, 12);
    let crc = crc32c::crc32c(&to);
    to.put_u32_le(crc);
    to.freeze()
}

/// Returns buffers that hold `len` zeros in total.
pub(super) fn zeros(len: u64) -> Vec<Bytes> {
    let part = ZEROS.len() as u64;
    let lens = (0..len.div_ceil(part)).map(|at| part.min(len - at * part));
    lens.map(|len| Bytes::from_static(&ZEROS[..len as usize])).collect()
}
