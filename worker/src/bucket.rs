//! Writes objects to a directory or to S3.
//!
//! Invariants: an object appears whole or not at all, and is durable when the write returns. An
//! object that exists is left alone, so a repeated batch changes nothing.

mod s3;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rustix::io::Errno;
use tristream_cli::durable;
use tristream_jobs::prefix::is_key;

pub(crate) use self::s3::S3;
use crate::firehose::compute;
use crate::progress::Trouble;

/// The directory in which objects are written before they get their names.
const PARTIAL: &str = ".partial";
/// A file in it that is older was left by a worker that died.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3600);

/// A bucket.
#[derive(Clone)]
pub(crate) enum Bucket {
    /// Objects are files below `root`, with `prefix` before their keys. Only `root` may have
    /// symbolic links.
    Directory {
        root: PathBuf,
        prefix: String,
        reserve_bytes: u64,
    },
    S3(S3),
}

impl Bucket {
    /// The same bucket, with new objects encrypted by a KMS key.
    pub(crate) fn with_kms_key(self, arn: &str) -> Result<Bucket, Trouble> {
        let why = "the delivery names a KMS key, but its bucket is a directory: use an S3 server, or \
                   set ignore_kms_keys = true at the top of worker.toml to write without the key";
        match self {
            Bucket::S3(bucket) => bucket.with_kms_key(arn).map(Bucket::S3),
            Bucket::Directory { .. } => Err(Trouble::new("Worker.Unsupported", why)),
        }
    }

    /// The same bucket, with an expected owner and a storage class. A directory has neither.
    pub(crate) fn with_owner_and_class(
        self,
        owner: &str,
        class: Option<&'static str>,
    ) -> Result<Bucket, Trouble> {
        match self {
            Bucket::S3(bucket) => bucket.with_owner_and_class(owner, class).map(Bucket::S3),
            directory => Ok(directory),
        }
    }

    /// Whether the put of `key` has failed with `trouble` because of the way in which it differs
    /// from `plain`.
    pub(crate) async fn refuses(&self, key: &str, plain: &str, trouble: &Trouble) -> bool {
        let (root, prefix) = match self {
            Bucket::S3(bucket) => return bucket.refuses(key, plain, trouble).await,
            Bucket::Directory { root, prefix, .. } => (root.clone(), prefix),
        };
        let shared = key.split_inclusive('/').zip(plain.split_inclusive('/'));
        let shared: String = shared.take_while(|(a, b)| a == b).map(|it| it.0).collect();
        let shared = format!("{prefix}{shared}name");
        let key = format!("{prefix}{key}");
        let is_of_name = |error: io::Error| {
            matches!(error.kind(), io::ErrorKind::InvalidFilename | io::ErrorKind::InvalidInput)
                || Errno::from_io_error(&error) == Some(Errno::ILSEQ)
        };
        compute(move || {
            parent(&root, &shared).is_ok() && parent(&root, &key).is_err_and(is_of_name)
        })
        .await
    }

    /// Stores an object, unless its key exists.
    pub(crate) async fn put(&self, key: &str, body: Bytes) -> Result<(), Trouble> {
        match self.clone() {
            Bucket::Directory { root, prefix, reserve_bytes } => {
                let key = prefix + key;
                let write = tokio::task::spawn_blocking(move || {
                    let written = write_file(&root, &key, &body, reserve_bytes);
                    written.map_err(|error| {
                        format!("cannot write {}: {error}", root.join(key).display())
                    })
                });
                let written = write.await.unwrap_or_else(|panic| Err(panic.to_string()));
                written.map_err(|why| Trouble::new("Directory.WriteFailed", why))
            }
            Bucket::S3(bucket) => bucket.put(key, body).await,
        }
    }
}

/// Creates the directory of an object, and returns it with the object's name.
fn parent<'a>(root: &Path, key: &'a str) -> io::Result<(PathBuf, &'a str)> {
    if !is_key(key) || key.starts_with(PARTIAL) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidFilename,
            "the key is not a path within the bucket",
        ));
    }
    durable::create_dir_all(root, 0o777)?;
    let (parents, name) = key.rsplit_once('/').unwrap_or(("", key));
    let mut parents = parents.split('/').filter(|name| !name.is_empty());
    let dir = parents.try_fold(root.to_owned(), |dir, name| subdirectory(&dir, name))?;
    Ok((dir, name))
}

fn write_file(root: &Path, key: &str, body: &[u8], reserve_bytes: u64) -> io::Result<()> {
    let (dir, name) = parent(root, key)?;
    if dir.join(name).symlink_metadata().is_err() {
        let partial = subdirectory(root, PARTIAL)?;
        let is_old = |entry: &fs::DirEntry| {
            let age = entry.metadata().and_then(|it| it.modified()).map(|time| time.elapsed());
            matches!(age, Ok(Ok(age)) if age > PARTIAL_AGE_MAX)
        };
        fs::read_dir(&partial)
            .into_iter()
            .flatten()
            .flatten()
            .filter(is_old)
            .for_each(|it| drop(fs::remove_file(it.path())));

        let disk = rustix::fs::statvfs(&dir)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize)
            < reserve_bytes.saturating_add(body.len() as u64)
        {
            let mib = reserve_bytes >> 20;
            return Err(io::Error::other(format!(
                "less than {mib} MiB would be free (disk_reserve_mib)"
            )));
        }

        let partial = partial.join(format!("{:032x}", rand::random::<u128>()));
        durable::write_via(&partial, &dir.join(name), body, 0o600, |from, to| {
            fs::rename(from, to)
        })?;
    }

    // Also if the file exists: the worker that wrote it, or its directories, may have died before
    // this.
    dir.ancestors()
        .take(key.matches('/').count() + 1)
        .try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Creates a directory unless it exists, and refuses a symbolic link.
fn subdirectory(parent: &Path, name: &str) -> io::Result<PathBuf> {
    let dir = parent.join(name);
    match fs::create_dir(&dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ if dir.symlink_metadata()?.is_dir() => Ok(dir),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidFilename,
            format!("{name} is a symbolic link or a file"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_once_and_only_within_the_bucket() {
        let [root, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let write =
            |key, body: &str, reserve| write_file(root.path(), key, body.as_bytes(), reserve);
        write("a/b/c", "first", 0).unwrap();
        write("a/b/c", "second", 0).unwrap();
        assert_eq!(fs::read_to_string(root.path().join("a/b/c")).unwrap(), "first");

        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        for key in ["link/x", "../x", "/x", "a/../../x"] {
            assert!(write(key, "", 0).is_err(), "{key}");
        }
        assert!(write("full", "", u64::MAX).unwrap_err().to_string().contains("disk_reserve_mib"));
        for dir in [outside.path(), &root.path().join(PARTIAL)] {
            assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
        }
    }
}
