//! Writes objects to a directory or to S3.
//!
//! Invariants: an object appears whole or not at all, and is durable when the write returns. An object that exists is left
//! alone, so a repeated batch changes nothing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use tristream_cli::http::{Limits, fetch};
use tristream_cli::{durable, when};
use tristream_client::Credentials;
use tristream_jobs::prefix::is_key;
use tristream_proto::sigv4;

use crate::progress::Trouble;

/// The directory in which objects are written before they get their names.
const PARTIAL: &str = ".partial";
/// A file in it that is older was left by a worker that died.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3600);
const LIMITS: Limits = Limits::new(Duration::from_secs(600), 1 << 20);

/// A bucket.
#[derive(Clone)]
pub(crate) enum Bucket {
    /// Objects are files below `root`, with `prefix` before their keys. Only `root` may have symbolic links.
    Directory { root: PathBuf, prefix: String, reserve_bytes: u64 },
    /// `url` ends with the name of the bucket.
    S3 { url: String, region: String, key: Credentials },
}

impl Bucket {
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
            Bucket::S3 { url, region, key: credentials } => {
                let path: Vec<_> =
                    key.split('/').map(|part| sigv4::escape(part.as_bytes())).collect();
                let response =
                    put_object(format!("{url}/{}", path.join("/")), &region, &credentials, body);
                let response =
                    response.await.map_err(|error| Trouble::new("S3.Unreachable", error))?;
                match response.status() {
                    StatusCode::OK | StatusCode::PRECONDITION_FAILED => Ok(()),
                    _ => Err(Trouble::of_response("S3.Refused", &response)),
                }
            }
        }
    }
}

async fn put_object(
    url: String,
    region: &str,
    key: &Credentials,
    body: Bytes,
) -> anyhow::Result<http::Response<Bytes>> {
    let hashed = body.clone();
    let hash = tokio::task::spawn_blocking(move || sigv4::payload_hash(&hashed)).await?;
    let head = Request::put(url).header("if-none-match", "*").header("x-amz-content-sha256", &hash);
    let (mut parts, ()) =
        head.header("content-type", "application/octet-stream").body(())?.into_parts();
    sigv4::sign(&mut parts, &hash, key, (region, "s3"), when::now())?;
    Ok(fetch(parts, body, LIMITS).await?)
}

fn write_file(root: &Path, key: &str, body: &[u8], reserve_bytes: u64) -> io::Result<()> {
    if !is_key(key) || key.starts_with(PARTIAL) {
        return Err(io::Error::other("the key is not a path within the bucket"));
    }
    durable::create_dir_all(root, 0o777)?;
    let (parents, name) = key.rsplit_once('/').unwrap_or(("", key));
    let mut parents = parents.split('/').filter(|name| !name.is_empty());
    let dir = parents.try_fold(root.to_owned(), |dir, name| subdirectory(&dir, name))?;
    if dir.join(name).symlink_metadata().is_err() {
        let partial = subdirectory(root, PARTIAL)?;
        let is_old = |entry: &fs::DirEntry| {
            let age = entry.metadata().and_then(|it| it.modified()).map(|time| time.elapsed());
            matches!(age, Ok(Ok(age)) if age > PARTIAL_AGE_MAX)
        };
        fs::read_dir(&partial)?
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
        durable::write_via(&partial, &dir.join(name), body, 0o666, |from, to| {
            fs::rename(from, to)
        })?;
    }
    // Also if the file exists: the worker that wrote it, or its directories, may have died before this.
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
        _ => Err(io::Error::other(format!("{name} is a symbolic link or a file"))),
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
