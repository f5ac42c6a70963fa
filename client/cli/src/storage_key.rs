//! The file of the storage key, with which a cluster without a secret encrypts its streams.
//!
//! It has the format of a secret file, and grants no access. Invariant: a key that is in the file
//! is never removed from it, because records may need it.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use tristream_security::Secrets;

use crate::{secrets, text_file};

/// The name of the file in a secrets directory.
pub const NAME: &str = "storage-key";
/// The variable of `--storage-key-file`.
pub const VARIABLE: &str = "TRISTREAM_STORAGE_KEY_FILE";

/// Reads a file of storage keys.
pub fn read(file: &Path) -> anyhow::Result<Secrets> {
    let keys = Secrets::parse(&text_file::read(file)?);
    keys.map_err(|why| anyhow!("{} is not a storage key: {why}", file.display()))
}

/// The storage keys in a secrets directory; `None` if it has none.
pub fn find(dir: &Path) -> anyhow::Result<Option<Secrets>> {
    let file = dir.join(NAME);
    let exists = file.try_exists().with_context(|| format!("cannot read {}", file.display()))?;
    exists.then(|| read(&file)).transpose()
}

/// Creates the directory and a random key unless one exists. Processes that race all return the
/// same key.
pub fn ensure(dir: &Path) -> anyhow::Result<Secrets> {
    ensure_with(dir, &secrets::random()?.into())
}

fn ensure_with(dir: &Path, new: &Secrets) -> anyhow::Result<Secrets> {
    if find(dir)?.is_none() {
        let created = secrets::create(dir, NAME, &new.text());
        created.with_context(|| format!("cannot create a storage key in {}", dir.display()))?;
    }
    read(&dir.join(NAME))
}

/// Makes sure that the directory has these keys, in addition to those that it has.
pub fn add(dir: &Path, keys: &Secrets) -> anyhow::Result<()> {
    let present = ensure_with(dir, keys)?;
    if keys.all().iter().all(|key| present.get(key.id()).is_some()) {
        return Ok(());
    }

    let text = present.text() + &keys.text();
    let file = dir.join(NAME);
    ensure!(Secrets::parse(&text).is_ok(), "{} has no room for another key", file.display());
    secrets::update(dir, NAME, &text)
}

/// Tells the user that a restore needs the storage keys of these IDs.
pub fn remind_of(ids: &[String]) {
    for id in ids {
        crate::screen::say(format!(
            "A restore needs the storage key {id} for the encrypted streams. No backup or archive \
             has it, so keep a copy of the file `{NAME}` in another place."
        ));
    }
}
