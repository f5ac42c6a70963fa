//! A disk that shows the files of real directories, and keeps every change to them in memory.
//!
//! Opening a log recovers it, which writes: a torn tail, lost footers, names. On this disk the
//! usual recovery runs on a surviving directory, even on a read-only mount. Invariant: real files
//! are opened only for reading. Must not know what they hold.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tristream_base::disk::{Disk, File, Open, RealDisk, Space};

/// The files by their present paths.
#[derive(Default)]
pub(super) struct Overlay(Mutex<BTreeMap<PathBuf, Arc<Mutex<Content>>>>);

#[derive(Default)]
struct Content {
    real: Option<PathBuf>,
    /// How many bytes of the real file were never cut off.
    real_len: u64,
    len: u64,
    /// Offsets and bytes, the oldest first.
    writes: Vec<(u64, Bytes)>,
}

struct Opened {
    real: Option<fs::File>,
    content: Arc<Mutex<Content>>,
}

impl Overlay {
    /// Shows the files that are in `dir` now.
    pub(super) fn show(&self, dir: &Path) -> io::Result<()> {
        for path in RealDisk.list(dir)?.iter().map(|name| dir.join(name)) {
            let len = fs::metadata(&path)?.len();
            let content = Content { real: Some(path.clone()), real_len: len, len, writes: vec![] };
            self.0.lock().insert(path, Arc::new(Mutex::new(content)));
        }
        Ok(())
    }
}

impl Disk for Overlay {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let files = self.0.lock();
        let names = files.keys().filter(|path| path.parent() == Some(dir));
        Ok(names.filter_map(|path| Some(path.file_name()?.to_string_lossy().into())).collect())
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let mut files = self.0.lock();
        let content = match (how, files.contains_key(path)) {
            (Open::Existing, false) => return Err(io::ErrorKind::NotFound.into()),
            (Open::New, true) => return Err(io::ErrorKind::AlreadyExists.into()),
            _ => files.entry(path.to_owned()).or_default().clone(),
        };
        let real = content.lock().real.as_ref().map(fs::File::open).transpose()?;
        Ok(Arc::new(Opened { real, content }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.lock().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.0.lock();
        let content = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), content);
        Ok(())
    }

    fn sync_dir<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    /// There is none, so the log prepares no files for later segments.
    fn space<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        ready(Ok(Space { free_bytes: 0, total_bytes: 0 })).boxed()
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(()))
    }
}

impl Opened {
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let content = self.content.lock();
        let end = offset.saturating_add(len as u64);
        if end > content.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut read = vec![0; len];
        if let Some(real) = &self.real {
            let real_len = content.real_len.clamp(offset, end) - offset;
            real.read_exact_at(&mut read[..real_len as usize], offset)?;
        }
        for (at, bytes) in &content.writes {
            let from = offset.max(*at);
            let to = end.min(at + bytes.len() as u64);
            if from < to {
                let within = |start: u64| (from - start) as usize..(to - start) as usize;
                read[within(offset)].copy_from_slice(&bytes[within(*at)]);
            }
        }
        Ok(read.into())
    }
}

impl File for Opened {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().len)
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        ready(self.read(offset, len)).boxed()
    }

    fn write_at(&self, mut offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let mut content = self.content.lock();
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let end = offset + part.len() as u64;
            content.writes.push((offset, part));
            content.len = content.len.max(end);
            offset = end;
        }
        ready(Ok(())).boxed()
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        let mut content = self.content.lock();
        content.len = len;
        content.real_len = content.real_len.min(len);
        for (at, bytes) in &mut content.writes {
            bytes.truncate(len.saturating_sub(*at) as usize);
        }
        ready(Ok(())).boxed()
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        let len = self.content.lock().len.max(len);
        self.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(33), ..Default::default() })]

        /// A change without bytes sets the length.
        #[test]
        fn changes_are_read_back_and_never_reach_the_real_file(
            real in vec(any::<u8>(), 0..64),
            changes in vec((0..80usize, prop::option::of(vec(any::<u8>(), 1..20))), 0..8),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let old = dir.path().join("old");
            let new = dir.path().join("new");
            fs::write(&old, &real).unwrap();
            let disk = Overlay::default();
            let mut expected = real.clone();
            disk.show(dir.path()).unwrap();
            disk.rename(&old, &new).unwrap();
            prop_assert_eq!(disk.list(dir.path()).unwrap(), ["new"]);
            for (at, bytes) in changes {
                let file = disk.open(&new, Open::Existing).unwrap();
                if let Some(bytes) = bytes {
                    expected.resize(expected.len().max(at + bytes.len()), 0);
                    expected[at..at + bytes.len()].copy_from_slice(&bytes);
                    block_on(file.write_at(at as u64, vec![bytes.into()])).unwrap();
                } else {
                    expected.resize(at, 0);
                    block_on(file.set_len(at as u64)).unwrap();
                }
                for from in [0, at / 2] {
                    let read = block_on(file.read_at(from as u64, expected.len() - from)).unwrap();
                    prop_assert_eq!(&read[..], &expected[from..]);
                }
                prop_assert!(block_on(file.read_at(0, expected.len() + 1)).is_err());
            }
            disk.remove(&new).unwrap();
            prop_assert_eq!(fs::read(&old).unwrap(), real);
        }
    }
}
