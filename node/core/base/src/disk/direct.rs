//! Large writes that bypass the page cache (direct I/O).
//!
//! Through the cache, every byte of a growing log needs a new page of memory, which costs the
//! kernel more than the write itself. Invariant: a direct write leaves the file as any other write
//! would, and is durable only after a sync, too. Must not know what the files hold.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

/// Smaller writes gain little, and their pages serve readers that lag.
const BYTES_MIN: usize = 64 << 10;
/// Offset, length and address are multiples of this, which is enough for the sectors of every usual
/// disk.
const ALIGN_BYTES: usize = 4 << 10;

/// The memory for one direct write.
pub(super) struct Write(Vec<u8>);

impl Write {
    /// `None`: these parts go through the page cache.
    pub(super) fn of(offset: u64, parts: &[Bytes]) -> Option<Write> {
        let len: usize = parts.iter().map(Bytes::len).sum();
        let is_aligned =
            offset.is_multiple_of(ALIGN_BYTES as u64) && len.is_multiple_of(ALIGN_BYTES);
        (is_aligned && len >= BYTES_MIN).then(|| Write(Vec::with_capacity(len + ALIGN_BYTES)))
    }

    /// Writes the parts. `false`: the file takes no direct write now, and the caller has to write
    /// all of them.
    pub(super) fn run(self, file: &fs::File, offset: u64, parts: &[Bytes]) -> io::Result<bool> {
        let Some(direct) = reopen(file) else { return Ok(false) };
        let mut buffer = self.0;
        let gap = buffer.as_ptr().addr().wrapping_neg() % ALIGN_BYTES;
        buffer.resize(gap, 0);
        parts.iter().for_each(|part| buffer.extend_from_slice(part));
        match direct.write_all_at(&buffer[gap..], offset) {
            // The disk has larger sectors, or a short write left a rest that is not aligned.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(false),
            written => written.map(|()| true),
        }
    }
}

/// A second descriptor, since readers share the first one. By its number, because the file may have
/// been renamed.
///
/// Only on ext4 and XFS: these keep the page cache true to direct writes, which shared and remote
/// file systems need not.
#[cfg(target_os = "linux")]
fn reopen(file: &fs::File) -> Option<fs::File> {
    use std::os::fd::AsRawFd;

    use rustix::fs::{Mode, OFlags, fstatfs, open};

    const EXT4: rustix::fs::FsWord = 0xef53;
    const XFS: rustix::fs::FsWord = 0x5846_5342;
    if ![EXT4, XFS].contains(&fstatfs(file).ok()?.f_type) {
        return None;
    }
    let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    open(format!("/proc/self/fd/{}", file.as_raw_fd()), flags, Mode::empty()).ok().map(Into::into)
}

#[cfg(not(target_os = "linux"))]
fn reopen(_: &fs::File) -> Option<fs::File> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Bytes that this thread has had the kernel fetch from a disk; `None` where the kernel does
    /// not count them.
    fn fetched() -> Option<usize> {
        let text = fs::read_to_string("/proc/thread-self/io").ok()?;
        text.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
    }

    #[test]
    fn a_large_write_leaves_nothing_in_the_page_cache() {
        let file = tempfile::tempfile().unwrap();
        if reopen(&file).is_none() || fetched().is_none() {
            let why = "\nSKIPPED: direct writes need ext4 or XFS, and a kernel that counts reads\n";
            return io::Write::write_all(&mut io::stderr(), why.as_bytes()).unwrap();
        }
        let parts = [Bytes::from(vec![7; 100]), Bytes::from(vec![7; BYTES_MIN - 100])];
        assert!(Write::of(0, &parts).unwrap().run(&file, 0, &parts).unwrap());
        let before = fetched().unwrap();
        let mut read = vec![0; BYTES_MIN];
        file.read_exact_at(&mut read, 0).unwrap();
        assert!(read.iter().all(|byte| *byte == 7));
        assert!(fetched().unwrap() - before >= BYTES_MIN, "the bytes came from memory");
    }
}
