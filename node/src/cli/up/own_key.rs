//! Generates the storage key of an open cluster of `tristream up`.
//!
//! Invariant: it reads a log only if the key's file is missing.

use std::path::Path;

use tristream_cli::{screen, storage_key};

use crate::restore::stored_view;

/// Creates a key in `dir` unless it has one, and says so if the data in the directories of the
/// `nodes` needs another.
pub(super) async fn ensure(dir: &Path, nodes: &[&Path]) -> anyhow::Result<()> {
    if storage_key::find(dir)?.is_some() {
        return Ok(());
    }
    storage_key::ensure(dir)?;

    for node in nodes {
        let Some(view) = Box::pin(stored_view(node)).await else { continue };
        let needed = view.storage_key_ids();
        if needed.is_empty() {
            continue;
        }

        screen::say(format!(
            "tristream: generated a new storage key, but encrypted streams need the key {}, and \
             cannot be used without it: add it as a line to {}, and start again",
            needed.join(" and "),
            dir.join(storage_key::NAME).display()
        ));
        break;
    }
    Ok(())
}
