//! Gives a restored cluster the storage keys of its encrypted streams.
//!
//! Invariant: the keys are in the secrets directory before any node can start on the restored data.
//! Must not know where the source holds its copies.

use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use tristream_cli::storage_key::{self, KeyFile};
use tristream_security::{KeyCopy, Keyring, Secret};

/// What the operator has said about storage keys.
#[derive(Default)]
pub(crate) struct KeyChoice {
    /// The file that was named, or else the one in the secrets directory.
    pub(crate) given: Option<KeyFile>,
    /// The secrets directory of the new nodes.
    pub(crate) secrets_dir: Option<PathBuf>,
    /// Whether to go on if a key is missing.
    pub(crate) accepts_unreadable: bool,
}

/// A key that the new nodes need.
pub(super) struct Found {
    key: Secret,
    /// Whether the operator may have no copy, so that later backups must include it too.
    is_generated: bool,
}

impl KeyChoice {
    /// Finds each needed key in the given file, or else among the source's `copies`.
    pub(super) fn find(
        &self,
        needed_ids: &[String],
        copies: &[KeyCopy],
        keyring: Option<&Keyring>,
    ) -> anyhow::Result<Vec<Found>> {
        let mut found = Vec::new();
        for id in needed_ids {
            if let Some(file) = &self.given
                && let Some(key) = file.keys.get(id)
            {
                found.push(Found { key: key.clone(), is_generated: file.is_generated(id) });
            } else if let Some(copy) = copies.iter().find(|copy| copy.id == *id) {
                found.push(Found { key: self.open(copy, keyring)?, is_generated: true });
            } else {
                ensure!(
                    self.accepts_unreadable,
                    "its encrypted streams need the storage key {id}: pass it with \
                     --storage-key-file, or restore all other records with --without-storage-key"
                );
            }
        }
        Ok(found)
    }

    fn open(&self, copy: &KeyCopy, keyring: Option<&Keyring>) -> anyhow::Result<Secret> {
        let id = &copy.id;
        ensure!(
            self.secrets_dir.is_some(),
            "it holds the storage key {id}, which the new nodes need: name a directory for that \
             key with --secrets DIR"
        );
        let key = copy.open(keyring).map_err(|why| anyhow!(why));
        key.with_context(|| format!("cannot read its copy of the storage key {id}"))
    }

    /// Adds the keys to the secrets directory, if there is one.
    pub(super) fn install(&self, found: &[Found]) -> anyhow::Result<()> {
        let Some(dir) = &self.secrets_dir else { return Ok(()) };
        found.iter().try_for_each(|it| storage_key::add(dir, &it.key, it.is_generated))
    }
}
