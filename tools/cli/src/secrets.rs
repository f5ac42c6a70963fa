//! The secrets directory: `secret`, and the files that derive from it, `credentials`, `ca.pem` and
//! `worker/`.
//!
//! Invariants: only the owner can read them, a reader never sees a partial file, and [`ensure`]
//! never replaces a secret.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, anyhow};
use rand::TryRng;
use rand::rngs::SysRng;
use tristream_security::{SECRET_BYTES, Secret, Secrets, authority};

use crate::{aws_keys, durable, text_file};

/// The name of the file with the cluster secret.
pub const SECRET: &str = "secret";
/// The name of the file with the root key, in the format of AWS's shared credentials file.
pub const CREDENTIALS: &str = "credentials";
/// The name of the file with the certificates that native clients trust.
pub const AUTHORITY: &str = "ca.pem";
/// The name of the directory with the `credentials` and `ca.pem` of workers, who must not see the
/// secret.
pub const WORKER: &str = "worker";

/// Creates the directory and a random secret unless one exists, and updates the derived files.
/// Processes that race all return the same secret.
pub fn ensure(dir: &Path) -> anyhow::Result<Secrets> {
    ensure_with(dir, &random()?.into())
}

/// Like [`ensure`], with `new` instead of a random secret.
pub fn ensure_with(dir: &Path, new: &Secrets) -> anyhow::Result<Secrets> {
    if find(dir)?.is_none() {
        let created = create(dir, SECRET, &new.text());
        created.with_context(|| format!("cannot create a secret in {}", dir.display()))?;
    }
    let secrets = read(&dir.join(SECRET))?;
    derive(dir, &secrets)?;
    Ok(secrets)
}

/// Creates the directory, and a file in it unless that exists.
pub(crate) fn create(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    durable::create_dir_all(dir, 0o700)?;
    // A mounted volume exists already, and may belong to another user. The files are private in any
    // case.
    let _ = fs::set_permissions(dir, Permissions::from_mode(0o700));

    // Unlike a rename, a link fails if its name is taken.
    write(dir, name, text, |from, to| match fs::hard_link(from, to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked,
    })
}

/// Reads a secret file.
pub fn read(file: &Path) -> anyhow::Result<Secrets> {
    let secrets = Secrets::parse(&text_file::read(file)?);
    secrets.map_err(|why| anyhow!("{} is not a secret file: {why}", file.display()))
}

/// The secrets in a directory; `None` if it is missing or has no secret file.
pub(crate) fn find(dir: &Path) -> anyhow::Result<Option<Secrets>> {
    let file = dir.join(SECRET);
    let exists = file.try_exists().with_context(|| format!("cannot read {}", file.display()))?;
    exists.then(|| read(&file)).transpose()
}

/// Replaces the secrets in a directory, for a rotation.
pub(crate) fn replace(dir: &Path, secrets: Secrets) -> anyhow::Result<Secrets> {
    update(dir, SECRET, &secrets.text())?;
    derive(dir, &secrets).map(|()| secrets)
}

/// A new secret.
pub(crate) fn random() -> anyhow::Result<Secret> {
    let mut bytes = [0; SECRET_BYTES];
    SysRng.try_fill_bytes(&mut bytes).context("cannot generate a secret")?;
    Ok(Secret::new(bytes))
}

/// The certificates that native clients trust, as PEM.
pub(crate) fn pem(secrets: &Secrets) -> anyhow::Result<String> {
    authority::pem(secrets).map_err(anyhow::Error::from_boxed)
}

fn derive(dir: &Path, secrets: &Secrets) -> anyhow::Result<()> {
    update(dir, CREDENTIALS, &aws_keys::profile("default", &secrets.newest().root_key()))?;
    update(dir, AUTHORITY, &pem(secrets)?)?;
    let worker = dir.join(WORKER);
    let created = durable::create_dir_all(&worker, 0o700);
    created.with_context(|| format!("cannot create {}", worker.display()))?;
    // Every node has the oldest secret during a rotation.
    let key = secrets.all().last().unwrap_or(secrets.newest()).worker_key();
    update(&worker, AUTHORITY, &pem(secrets)?)?;
    update(&worker, CREDENTIALS, &aws_keys::profile("default", &key))
}

/// Leaves a file alone that has this text, so an up-to-date directory may be read-only.
pub(crate) fn update(dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let file = dir.join(name);
    if fs::read(&file).is_ok_and(|found| found == text.as_bytes()) {
        return Ok(());
    }
    let written = write(dir, name, text, |from, to| fs::rename(from, to));
    written.with_context(|| format!("cannot write {}", file.display()))
}

/// Writes a temporary file durably, and gives it its name with `publish`.
fn write(
    dir: &Path,
    name: &str,
    text: &str,
    publish: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    // Processes in different containers can have the same process ID.
    let temporary = dir.join(format!(".{name}.{:016x}", rand::random::<u64>()));
    durable::write_via(&temporary, &dir.join(name), text.as_bytes(), 0o600, publish)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn racing_nodes_agree_on_one_private_secret() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("new/secrets");
        let all = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(|| ensure(&dir).unwrap())).map(|it| it.join().unwrap())
        });
        assert!(all.iter().all(|secrets| *secrets == read(&dir.join(SECRET)).unwrap()));
        let mode = |name| fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["", SECRET, CREDENTIALS, AUTHORITY].map(mode), [0o700, 0o600, 0o600, 0o600]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4);
    }

    #[test]
    fn derived_files_follow_the_secret_and_a_damaged_secret_stays() {
        let dir = tempfile::tempdir().unwrap();
        let text = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        let rotated = ensure(dir.path()).unwrap().rotated(random().unwrap());
        fs::write(dir.path().join(SECRET), rotated.text()).unwrap();
        assert_eq!(ensure(dir.path()).unwrap(), rotated);
        assert!(text(CREDENTIALS).contains(&rotated.newest().root_key().secret_access_key));
        assert_eq!(text(AUTHORITY).matches("BEGIN CERTIFICATE").count(), 2);

        fs::write(dir.path().join(SECRET), "").unwrap();
        assert!(ensure(dir.path()).unwrap_err().to_string().contains("is not a secret file"));
        assert_eq!(text(SECRET), "");
    }
}
