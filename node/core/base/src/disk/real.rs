//! The operating system's files, and their fsync.
//!
//! Invariants: no call waits for the file system on a thread that other tasks need, and reads never
//! take all of tokio's blocking threads. Must not know what the files hold.

use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

use super::{Disk, File, FileId, FileLock, LostFile, Note, Open, Space, direct};

/// Most slices that Linux takes in one call (`IOV_MAX`).
const SLICES_MAX: usize = 1024;

/// Most reads that run at a time, in the whole process. Others wait for their turn.
///
/// tokio gives the blocking work of all callers, in its order, to a bounded number of threads
/// (`cli/mod.rs`, by default 512). As many slow reads, of consumers far behind on a disk that
/// stalls, would keep the log's writes waiting, and with them every ack.
const READS_MAX: usize = 128;
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// The size of one disk operation that reads ahead.
const AHEAD_BYTES: u64 = 512 << 10;

/// The real disk.
pub struct RealDisk;

struct RealFile {
    file: Arc<fs::File>,
    /// The name under which it was opened.
    path: PathBuf,
    /// See [`File::expect_name`].
    expected_name: OnceLock<Arc<Path>>,
}

impl RealFile {
    fn open(path: &Path, options: &fs::OpenOptions) -> io::Result<Arc<dyn File>> {
        let file = Arc::new(in_place(|| options.open(path))?);
        Ok(Arc::new(RealFile { file, path: path.into(), expected_name: OnceLock::new() }))
    }

    /// Adds the name under which the file was opened, and the offset, to the error of a read.
    fn named(&self, offset: u64, error: io::Error) -> io::Error {
        if error.raw_os_error().is_none() {
            return error;
        }

        let path = self.path.display();
        io::Error::new(error.kind(), format!("{path} at offset {offset}: {error}"))
    }
}

/// Runs a rare call whose caller cannot await it. This thread first passes its other tasks on to
/// another one, because any call may hang on a network or a frozen file system.
fn in_place<T>(call: impl FnOnce() -> T) -> T {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if matches!(flavor, Ok(RuntimeFlavor::MultiThread)) {
        tokio::task::block_in_place(call)
    } else {
        call()
    }
}

/// Syncs a file, and checks that it still has a name if it is expected to.
fn sync(file: &fs::File, expected_name: Option<&Path>) -> io::Result<()> {
    file.sync_data()?;
    match expected_name {
        Some(path) if links(file) == Some(0) => Err(LostFile::at(path).into()),
        _ => Ok(()),
    }
}

fn links(file: &fs::File) -> Option<u64> {
    file.metadata().ok().map(|metadata| metadata.nlink())
}

fn create_dir_all(dir: &Path) -> io::Result<()> {
    let dir = Path::new(".").join(dir);
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    // A power loss could otherwise take a new directory away, with all that was synced in it.
    dir.ancestors().skip(1).take(missing).try_for_each(|parent| match fs::File::open(parent) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    })
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Runs a read on a blocking thread when it is its turn, into a buffer of `len` bytes.
async fn reading<T: Send + 'static>(
    len: usize,
    work: impl FnOnce(BytesMut) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let turn = READS.acquire().await.map_err(io::Error::other)?;
    // Made here: the allocator keeps memory for each thread that has allocated, and blocking
    // threads are many.
    let buffer = BytesMut::with_capacity(len);
    // The thread keeps the turn: it reads on when the caller has stopped waiting.
    let read = move || {
        let _turn = turn;
        work(buffer)
    };
    blocking(read).await
}

/// Writes up to `SLICES_MAX` parts with one system call, without copying them together.
fn write_parts(file: &fs::File, offset: u64, parts: &[Bytes]) -> io::Result<()> {
    let given = parts.iter().filter(|part| !part.is_empty());
    let mut slices: Vec<IoSlice<'_>> = given.map(|part| IoSlice::new(part)).collect();
    let mut left = &mut slices[..];
    let mut at = offset;
    while !left.is_empty() {
        let now = left.len().min(SLICES_MAX);
        match rustix::io::pwritev(file, &left[..now], at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                at += written as u64;
                IoSlice::advance_slices(&mut left, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn read(file: &fs::File, offset: u64, len: usize, buffer: &mut BytesMut) -> io::Result<Bytes> {
    buffer.resize(len, 0);
    let mut bytes = buffer.split();
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes.freeze())
}

/// Tells the kernel which ranges are read next, so that it reads them all at once. Best effort.
#[cfg(target_os = "linux")]
fn announce(file: &fs::File, ranges: &[Range<u64>]) {
    use rustix::fs::{Advice, fadvise};
    if ranges.len() < 2 {
        return;
    }
    for range in ranges {
        let len = std::num::NonZeroU64::new(range.end - range.start);
        // No length means the whole rest of the file.
        if len.is_some() && fadvise(file, range.start, len, Advice::WillNeed).is_err() {
            return;
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn announce(_: &fs::File, _: &[Range<u64>]) {}

impl Disk for RealDisk {
    fn open_rows(&self, dir: &Path) -> io::Result<Box<dyn super::RowStore>> {
        Ok(Box::new(super::rows::Sled::open(dir)?))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        in_place(|| create_dir_all(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        in_place(|| list(dir))
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(how == Open::New);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        RealFile::open(path, &options)
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        RealFile::open(path, fs::OpenOptions::new().read(true))
    }

    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::mode(options.write(true).create_new(true), 0o600);
        RealFile::open(path, &options)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        in_place(|| fs::remove_file(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        in_place(|| fs::rename(from, to))
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let dir = dir.to_owned();
        Box::pin(blocking(move || fs::File::open(dir)?.sync_all()))
    }

    fn space<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        let dir = dir.to_owned();
        Box::pin(blocking(move || {
            let stat = rustix::fs::statvfs(dir)?;
            Ok(Space {
                free_bytes: stat.f_bavail * stat.f_frsize,
                total_bytes: stat.f_blocks * stat.f_frsize,
            })
        }))
    }

    fn file_id<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Option<FileId>>> {
        let path = path.to_owned();
        Box::pin(blocking(move || {
            let metadata = fs::metadata(path)?;
            Ok(Some(FileId { device: metadata.dev(), inode: metadata.ino() }))
        }))
    }

    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(FileLock::of(&dir.join("LOCK"))?))
    }
}

impl File for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(in_place(|| self.file.metadata())?.len())
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        let file = self.file.clone();
        let bytes = reading(len, move |mut buffer| read(&file, offset, len, &mut buffer));
        Box::pin(async move { bytes.await.map_err(|error| self.named(offset, error)) })
    }

    // One switch to a blocking thread for all ranges, and the disk reads them in parallel: on a
    // disk that answers in 60 us, ten times as fast as one after the other.
    fn read_ranges(&self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Vec<io::Result<Bytes>>> {
        let file = self.file.clone();
        Box::pin(async move {
            let count = ranges.len();
            let offsets = Vec::from_iter(ranges.iter().map(|range| range.start));
            let len = |range: &Range<u64>| (range.end - range.start) as usize;
            let bytes = ranges.iter().map(len).sum();
            let mut results = Vec::with_capacity(count);
            let all = move |mut buffer| {
                announce(&file, &ranges);
                results.extend(
                    ranges.iter().map(|range| read(&file, range.start, len(range), &mut buffer)),
                );
                Ok(results)
            };
            let failed = |error: io::Error| {
                let one = || Err(io::Error::new(error.kind(), error.to_string()));
                (0..count).map(|_| one()).collect()
            };
            let results: Vec<io::Result<Bytes>> = reading(bytes, all).await.unwrap_or_else(failed);
            let named = |(result, offset): (io::Result<Bytes>, u64)| {
                result.map_err(|error| self.named(offset, error))
            };
            results.into_iter().zip(offsets).map(named).collect()
        })
    }

    // One piece is announced while the previous one is awaited, so a sync waits behind at most two.
    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        let file = self.file.clone();
        let work = reading(0, move |_| {
            for at in range.step_by(AHEAD_BYTES as usize) {
                announce(&file, &[at..at + AHEAD_BYTES, at + AHEAD_BYTES..at + 2 * AHEAD_BYTES]);
                file.read_exact_at(&mut [0], at + AHEAD_BYTES - 1)?;
            }
            Ok(())
        });
        Box::pin(async { drop(work.await) })
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(blocking(move || write_parts(&file, offset, &parts)))
    }

    fn write_synced(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.write_noted(offset, parts, false, None)
    }

    fn write_direct(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.write_noted(offset, parts, true, None)
    }

    // One switch to a blocking thread instead of three, since every ack waits for this call.
    fn write_noted(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
        is_direct: bool,
        note: Option<Note>,
    ) -> BoxFuture<'_, io::Result<()>> {
        // Its buffer is made here, like that of a read.
        let direct = is_direct.then(|| direct::Write::of(offset, &parts)).flatten();
        let file = self.file.clone();
        let expected_name = self.expected_name.get().cloned();
        Box::pin(blocking(move || {
            if !direct.map_or(Ok(false), |direct| direct.run(&file, offset, &parts))? {
                write_parts(&file, offset, &parts)?;
            }
            sync(&file, expected_name.as_deref())?;
            let Some(Note { file, offset, bytes }) = note else { return Ok(()) };
            file.as_std().ok_or(io::ErrorKind::Unsupported)?.write_all_at(&bytes, offset)
        }))
    }

    fn as_std(&self) -> Option<&fs::File> {
        Some(&self.file)
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        let expected_name = self.expected_name.get().cloned();
        Box::pin(blocking(move || sync(&file, expected_name.as_deref())))
    }

    fn links(&self) -> BoxFuture<'_, Option<u64>> {
        let file = self.file.clone();
        Box::pin(async { blocking(move || Ok(links(&file))).await.unwrap_or(None) })
    }

    fn expect_name(&self, path: &Path) {
        self.expected_name.get_or_init(|| path.into());
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(blocking(move || file.set_len(len)))
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(blocking(move || {
            use rustix::fs::{FallocateFlags, fallocate};
            match fallocate(&*file, FallocateFlags::empty(), 0, len) {
                // The file system cannot reserve space: it takes it when the bytes are written.
                Err(rustix::io::Errno::OPNOTSUPP) if file.metadata()?.len() < len => {
                    file.set_len(len)
                }
                Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
                result => Ok(result?),
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::FutureExt;
    use futures::stream::{FuturesUnordered, StreamExt};
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn new_directories_are_private_and_existing_ones_keep_their_mode() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o750)).unwrap();
        let data = root.path().join("data");
        let log = root.path().join("data/log");
        RealDisk.create_dir_all(&log).unwrap();
        RealDisk.create_dir_all(root.path()).unwrap();
        let mode = |dir: &Path| fs::metadata(dir).unwrap().permissions().mode() & 0o777;
        assert_eq!([root.path(), &data, &log].map(mode), [0o750, 0o700, 0o700]);
    }

    /// `/dev/null` takes every write and refuses every sync.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn every_call_that_promises_durability_syncs() {
        let file = RealDisk.open(Path::new("/dev/null"), Open::Existing).unwrap();
        let parts = |len| vec![Bytes::from(vec![7; len])];
        file.write_at(0, parts(1)).await.unwrap();
        let small = file.write_direct(0, parts(1));
        let large = file.write_direct(0, parts(1 << 20));
        for call in [file.sync(), file.write_synced(0, parts(1)), small, large] {
            assert_eq!(call.await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }

    /// The opening of a named pipe hangs until it has a writer.
    #[test]
    fn a_call_that_hangs_holds_up_no_other_task() {
        use rustix::fs::{CWD, Mode, mkfifoat};
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().unwrap();

        let (report, reports) = mpsc::channel();
        let path = pipe.clone();
        let begins = report.clone();
        runtime.spawn(async move {
            begins.send("opening").unwrap();
            RealDisk.open_to_read(&path).map(drop)
        });
        assert_eq!(reports.recv(), Ok("opening"));
        runtime.spawn(async move { report.send("another task") });
        let next = reports.recv_timeout(Duration::from_secs(20));

        fs::File::options().write(true).open(&pipe).unwrap();
        assert_eq!(next, Ok("another task"));
    }

    #[test]
    fn slow_reads_leave_a_thread_for_the_logs_writes() {
        let dir = tempfile::tempdir().unwrap();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().max_blocking_threads(READS_MAX + 1).build().unwrap();
        runtime.block_on(async {
            let file = RealDisk.open(&dir.path().join("f"), Open::New).unwrap();
            file.write_at(0, vec![Bytes::from_static(b"old")]).await.unwrap();
            // Each of these reads lasts until `release` is dropped.
            let (release, held) = mpsc::channel::<()>();
            let held = Arc::new(Mutex::new(held));
            let slow = |_| {
                let held = held.clone();
                reading(0, move |_| Ok(held.lock().recv().is_err()))
            };
            let mut slow: FuturesUnordered<_> = (0..2 * READS_MAX).map(slow).collect();
            assert!(slow.next().now_or_never().is_none());
            let mut one = file.read_at(0, 3);
            let mut some = file.read_ranges(vec![0..1, 1..3]);
            assert!((&mut one).now_or_never().is_none());
            assert!((&mut some).now_or_never().is_none());

            let write = file.write_synced(0, vec![Bytes::from_static(b"new")]);
            let written = tokio::time::timeout(Duration::from_secs(60), write).await;
            written.expect("the reads took every thread").unwrap();
            let waits = (&mut one).now_or_never().is_none() && (&mut some).now_or_never().is_none();
            assert!(waits, "reads of files wait for their turn, too");

            drop(release);
            assert!(slow.all(|released| async move { released.unwrap() }).await);
            assert_eq!(&one.await.unwrap()[..], b"new");
            assert_eq!(&some.await[1].as_ref().unwrap()[..], b"ew");
        });
    }
}
