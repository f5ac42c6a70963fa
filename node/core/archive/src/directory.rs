//! A store in a directory that all nodes share.
//!
//! Invariant: only a marker creates the directory of a prefix, so that nothing is written where a
//! mount is missing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tristream_base::entropy::{Entropy, OsEntropy};
use tristream_http::s3::STALL_TIME;
use tristream_http::transfer::Progress;

use crate::{Error, Result, Store, blocking, stalled};

/// How the files in a prefix's directory begin that have no name yet.
const DRAFT: &str = ".draft-";
/// An older one was left by a node that died.
const DRAFT_AGE_MAX: Duration = Duration::from_secs(3600);
/// A mount that hangs takes no more threads than this.
const THREADS_MAX: usize = 32;
/// Files are read and written in pieces of this size, each of which counts as progress.
const PIECE_BYTES: usize = 1 << 20;

/// The store.
pub struct Directory {
    root: PathBuf,
    threads: Arc<Semaphore>,
    stall_time: Duration,
}

impl Directory {
    /// The store in `root`, which must exist when it is used.
    pub fn new(root: PathBuf) -> Directory {
        Directory { root, threads: Arc::new(Semaphore::new(THREADS_MAX)), stall_time: STALL_TIME }
    }

    async fn call<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &str, &Progress) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        if key.starts_with('/') || key.split('/').any(|part| part == "..") {
            return Err(Error::Refused(format!("{key:?} is not a key")));
        }
        let progress = Progress::new(self.stall_time);
        let late = stalled(key);
        let root = self.root.clone();
        let key = key.to_owned();
        let reported = progress.clone();
        let thread = progress.watch(self.threads.clone().acquire_owned()).await;
        let thread = thread.ok_or_else(|| late.clone())?;
        progress.advance();
        let call = blocking(move || {
            let _thread = thread;
            let failed = |path: &Path, error: io::Error| {
                let why = format!("{}: {error}", path.display());
                match error.kind() {
                    ErrorKind::NotFound if path != root => Error::Missing(key.clone()),
                    ErrorKind::NotFound
                    | ErrorKind::NotADirectory
                    | ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::Unsupported => Error::Refused(why),
                    _ => Error::Unavailable(why),
                }
            };
            root.metadata().map_err(|error| failed(&root, error))?;
            work(&root, &key, &reported).map_err(|error| failed(&root.join(&key), error))
        });
        progress.watch(call).await.ok_or(late)?
    }
}

/// `None` if the call has failed with `kind`.
fn unless<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        other => other.map(Some),
    }
}

fn create(root: &Path, key: &str, body: &[u8], progress: &Progress) -> io::Result<bool> {
    let (prefix, rest) = key.split_once('/').ok_or(ErrorKind::InvalidInput)?;
    let prefix = root.join(prefix);
    let path = root.join(key);
    if rest == "marker" {
        unless(ErrorKind::AlreadyExists, fs::create_dir(&prefix))?;
    }

    let draft = prefix.join(format!("{DRAFT}{:016x}", OsEntropy.u64()));
    let publish = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
        for (at, piece) in body.chunks(PIECE_BYTES).enumerate() {
            // A write alone only reaches the page cache.
            if at > 0 {
                file.sync_data()?;
                progress.advance();
            }
            file.write_all(piece)?;
        }
        file.sync_all()?;

        for (end, _) in rest.match_indices('/') {
            unless(ErrorKind::AlreadyExists, fs::create_dir(prefix.join(&rest[..end])))?;
        }
        // Unlike a rename, a link never overwrites.
        unless(ErrorKind::AlreadyExists, fs::hard_link(&draft, &path))
    };

    let published = if path.exists() { Ok(None) } else { publish() };
    let _ = fs::remove_file(&draft);
    let is_new = published?.is_some();

    // Also if it existed: its writer may have died before this.
    let mut dirs = path.ancestors().skip(1).take(key.split('/').count());
    dirs.try_for_each(|dir| File::open(dir)?.sync_all())?;
    Ok(is_new)
}

#[async_trait::async_trait]
impl Store for Directory {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        self.call(key, move |root, key, progress| create(root, key, &body, progress)).await
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.call(key, move |root, key, progress| {
            let mut file = File::open(root.join(key))?;
            let Range { start, end } = range.unwrap_or(0..u64::MAX);
            let mut bytes = vec![0; end.min(file.metadata()?.len()).saturating_sub(start) as usize];
            file.seek(SeekFrom::Start(start))?;
            for piece in bytes.chunks_mut(PIECE_BYTES) {
                file.read_exact(piece)?;
                progress.advance();
            }
            Ok(bytes.into())
        })
        .await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        self.call(dir, |root, dir, _| {
            let listed = unless(ErrorKind::NotFound, fs::read_dir(root.join(dir)));
            let entries = unless(ErrorKind::NotADirectory, listed)?.flatten().into_iter().flatten();
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.call(key, |root, key, _| {
            let path = root.join(key);
            unless(ErrorKind::NotFound, fs::remove_file(&path))?;
            // Points are deleted regularly, and only by the owner of their prefix.
            if let Some((prefix, _)) = key.split_once("/points/") {
                remove_drafts(&root.join(prefix))?;
            }
            // This ends at the first directory that is not empty.
            let _ = path
                .ancestors()
                .skip(1)
                .take(key.matches('/').count())
                .try_for_each(fs::remove_dir);
            Ok(())
        })
        .await
    }

    fn with_stall_time(&self, stall_time: Duration) -> Option<Arc<dyn Store>> {
        let root = self.root.clone();
        let threads = self.threads.clone();
        Some(Arc::new(Directory { root, threads, stall_time }))
    }
}

fn remove_drafts(prefix: &Path) -> io::Result<()> {
    let files = fs::read_dir(prefix)?.flatten();
    for draft in files.filter(|file| file.file_name().to_string_lossy().starts_with(DRAFT)) {
        let age = draft.metadata().and_then(|it| it.modified()).map(|time| time.elapsed());
        if matches!(age, Ok(Ok(age)) if age > DRAFT_AGE_MAX) {
            unless(ErrorKind::NotFound, fs::remove_file(draft.path()))?;
        }
    }
    Ok(())
}
