//! The file of the storage key, with which a cluster without a secret encrypts its streams.
//!
//! It has the format of a secret file, and grants no access. A comment marks each key of which no
//! operator need have a copy. Invariant: a key that is in the file is never removed from it,
//! because records may need it.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use tristream_security::{Secret, Secrets};

use crate::{screen, secrets, text_file};

/// The name of the file in a secrets directory.
pub const NAME: &str = "storage-key";
/// The variable of `--storage-key-file`.
pub const VARIABLE: &str = "TRISTREAM_STORAGE_KEY_FILE";
/// Begins the comment that marks a generated key, whose ID follows.
const GENERATED: &str = "# generated: ";

/// A file of storage keys.
#[derive(Debug)]
pub struct KeyFile {
    /// Its keys.
    pub keys: Secrets,
    text: String,
}

impl KeyFile {
    /// Reads the file.
    pub fn read(file: &Path) -> anyhow::Result<KeyFile> {
        let text = text_file::read(file)?;
        let keys = Secrets::parse(&text);
        let keys = keys.map_err(|why| anyhow!("{} is not a storage key: {why}", file.display()))?;
        Ok(KeyFile { keys, text })
    }

    /// Whether the key with this ID is marked as generated.
    pub fn is_generated(&self, id: &str) -> bool {
        let mut marked = self.text.lines().filter_map(|line| line.trim().strip_prefix(GENERATED));
        marked.any(|marked_id| marked_id == id)
    }

    /// Whether any key is marked as generated.
    pub fn has_generated(&self) -> bool {
        self.keys.all().iter().any(|key| self.is_generated(key.id()))
    }
}

/// The file in a secrets directory; `None` if it has none.
pub fn find(dir: &Path) -> anyhow::Result<Option<KeyFile>> {
    let file = dir.join(NAME);
    let exists = file.try_exists().with_context(|| format!("cannot read {}", file.display()))?;
    exists.then(|| KeyFile::read(&file)).transpose()
}

/// Creates the directory and a random key unless one exists. Processes that race all return the
/// same key.
pub fn ensure(dir: &Path) -> anyhow::Result<KeyFile> {
    ensure_with(dir, &lines(&secrets::random()?, true))
}

fn ensure_with(dir: &Path, text: &str) -> anyhow::Result<KeyFile> {
    if find(dir)?.is_none() {
        let created = secrets::create(dir, NAME, text);
        created.with_context(|| format!("cannot create a storage key in {}", dir.display()))?;
    }
    KeyFile::read(&dir.join(NAME))
}

/// Makes sure that the directory has this key, in addition to those that it has.
pub fn add(dir: &Path, key: &Secret, is_generated: bool) -> anyhow::Result<()> {
    let lines = lines(key, is_generated);
    let present = ensure_with(dir, &lines)?;
    if present.keys.get(key.id()).is_some() {
        return Ok(());
    }

    let text = format!("{}\n{lines}", present.text.trim_end());
    let file = dir.join(NAME);
    ensure!(Secrets::parse(&text).is_ok(), "{} has no room for another key", file.display());
    secrets::update(dir, NAME, &text)
}

fn lines(key: &Secret, is_generated: bool) -> String {
    let line = Secrets::from(key.clone()).text();
    if is_generated { format!("{line}{GENERATED}{}\n", key.id()) } else { line }
}

/// Tells the user which of the storage keys that a restore needs are in a backup.
pub fn remind_of(needed_ids: &[String], included_ids: &[String]) {
    for id in needed_ids {
        screen::say(if included_ids.contains(id) {
            format!("The backup holds the storage key {id} of the encrypted streams.")
        } else {
            format!(
                "A restore needs the storage key {id} for the encrypted streams. The backup does \
                 not hold it, so keep a copy of its file in another place."
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_key_is_marked_and_the_mark_outlasts_an_addition() {
        let dir = tempfile::tempdir().unwrap();
        let generated = ensure(dir.path()).unwrap().keys.newest().clone();
        let supplied = Secret::new([7; 32]);

        add(dir.path(), &supplied, false).unwrap();

        let file = ensure(dir.path()).unwrap();
        assert_eq!(file.keys.all(), [generated.clone(), supplied.clone()]);
        assert!(file.is_generated(generated.id()));
        assert!(!file.is_generated(supplied.id()));
    }

    #[test]
    fn a_mark_is_found_in_a_file_that_an_editor_has_saved() {
        let dir = tempfile::tempdir().unwrap();
        let key = Secret::new([7; 32]);
        let saved = format!("\u{feff}{}", lines(&key, true).replace('\n', " \r\n"));
        std::fs::write(dir.path().join(NAME), saved).unwrap();

        assert!(find(dir.path()).unwrap().unwrap().has_generated());
    }
}
