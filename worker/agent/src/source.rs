//! The content of a file as a source of bytes, so that plain and gzip files are treated alike.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

pub(crate) trait Source {
    fn length(&self) -> u64;

    /// The bytes of a range, or fewer if the file has become shorter.
    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>>;
}

/// The first bytes of a file, as they are on the disk.
pub(crate) struct Plain {
    pub(crate) file: Arc<File>,
    pub(crate) length: u64,
}

impl Source for Plain {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        read(&self.file, range)
    }
}

impl Source for &[u8] {
    fn length(&self) -> u64 {
        self.len() as u64
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let end = self.len().min(range.end as usize);
        Ok(self[end.min(range.start as usize)..end].to_vec())
    }
}

/// The bytes of a range, or fewer if the file ends earlier.
pub(crate) fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], range.start + filled as u64)? {
            0 => bytes.truncate(filled),
            count => filled += count,
        }
    }
    Ok(bytes)
}
