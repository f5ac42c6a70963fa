//! A store in a directory that all nodes share.
//!
//! Invariant: only a marker creates the directory of a prefix, so that nothing is written where a mount is missing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tristream_base::entropy::{Entropy, OsEntropy};

use crate::{Error, Result, Store, blocking};

/// How the files in a prefix's directory begin that have no name yet.
const DRAFT: &str = ".draft-";
/// An older one was left by a node that died.
const DRAFT_AGE_MAX: Duration = Duration::from_secs(3600);
/// A mount that hangs takes no more threads than this.
const THREADS_MAX: usize = 32;

/// The store.
pub struct Directory {
    root: PathBuf,
    threads: Arc<Semaphore>,
}

impl Directory {
    /// The store in `root`, which must exist when it is used.
    pub fn new(root: PathBuf) -> Directory {
        Directory { root, threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    async fn call<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        if key.starts_with('/') || key.split('/').any(|part| part == "..") {
            return Err(Error::Refused(format!("{key:?} is not a key")));
        }
        let (root, key) = (self.root.clone(), key.to_owned());
        let thread = self.threads.clone().acquire_owned().await;
        blocking(move || {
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
            work(&root, &key).map_err(|error| failed(&root.join(&key), error))
        })
        .await
    }
}

/// `None` if the call has failed with `kind`.
fn unless<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        other => other.map(Some),
    }
}

fn create(root: &Path, key: &str, body: &[u8]) -> io::Result<bool> {
    let (prefix, rest) = key.split_once('/').ok_or(ErrorKind::InvalidInput)?;
    let (prefix, path) = (root.join(prefix), root.join(key));
    if rest == "marker" {
        unless(ErrorKind::AlreadyExists, fs::create_dir(&prefix))?;
    }
    let draft = prefix.join(format!("{DRAFT}{:016x}", OsEntropy.u64()));
    let publish = || {
        let mut file = File::create_new(&draft)?;
        file.write_all(body).and_then(|()| file.sync_all())?;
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
        self.call(key, move |root, key| create(root, key, &body)).await
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.call(key, move |root, key| {
            let mut file = File::open(root.join(key))?;
            let Range { start, end } = range.unwrap_or(0..u64::MAX);
            let mut bytes = vec![0; end.min(file.metadata()?.len()).saturating_sub(start) as usize];
            file.seek(SeekFrom::Start(start))?;
            file.read_exact(&mut bytes).map(|()| bytes.into())
        })
        .await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        self.call(dir, |root, dir| {
            let listed = unless(ErrorKind::NotFound, fs::read_dir(root.join(dir)));
            let entries = unless(ErrorKind::NotADirectory, listed)?.flatten().into_iter().flatten();
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.call(key, |root, key| {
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
