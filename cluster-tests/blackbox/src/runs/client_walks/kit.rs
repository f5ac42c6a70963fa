//! Installs what a client needs into `target/clients`, at the versions that the checkout locks.
//!
//! Invariant: nothing is written into the sources, and what is installed is not installed again
//! before its directory of `cluster-tests/clients` changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tokio::process::Command;

use super::catalog::{Client, Kit};
use crate::clusters::binary;
use crate::command;

/// For one command: packages come over the network and are compiled.
const INSTALL_LIMIT: Duration = Duration::from_secs(600);
/// Exists once everything is installed.
const STAMP: &str = ".installed";

/// The directory in which the commands of a kit run.
pub(super) fn directory(kit: &Kit) -> PathBuf {
    binary::workspace_root().join("target/clients").join(kit.directory)
}

/// Installs what a client needs, or says which program is missing on this machine.
pub(super) async fn install_for(client: &Client) -> anyhow::Result<Option<String>> {
    let Some(kit) = client.kit else { return Ok(None) };
    if let Some(missing) = kit.needs.iter().find(|program| !command::is_installed(program)) {
        return Ok(Some(format!("no {missing} on this machine")));
    }
    let sources = binary::workspace_root().join("cluster-tests/clients").join(kit.directory);
    let directory = directory(kit);
    let stamp = directory.join(STAMP);
    if copy(&sources, &directory)? && stamp.exists() {
        let _ = fs::remove_file(&stamp);
    }
    if stamp.exists() {
        return Ok(None);
    }
    for words in kit.install {
        // Once more if it fails: registries have bad moments.
        if step(&directory, words).await.is_err() {
            step(&directory, words).await.context("cannot be installed")?;
        }
    }
    fs::write(&stamp, "")?;
    Ok(None)
}

async fn step(directory: &Path, words: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(program(directory, words[0]));
    command.args(&words[1..]).current_dir(directory);
    command::stdout(&mut command, INSTALL_LIMIT).await.map(drop)
}

/// A program of the kit if its name has a slash, else one on the path.
pub(super) fn program(directory: &Path, name: &str) -> PathBuf {
    if name.contains('/') { directory.join(name) } else { PathBuf::from(name) }
}

/// Copies what is new or different. Gives whether anything was.
fn copy(from: &Path, to: &Path) -> anyhow::Result<bool> {
    fs::create_dir_all(to).with_context(|| to.display().to_string())?;
    let mut changed = false;
    for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        // Whoever builds the example in place leaves Maven's output beside its sources.
        if entry.file_name() == "target" {
            continue;
        }
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            changed |= copy(&entry.path(), &target)?;
        } else if fs::read(&target).ok() != Some(fs::read(entry.path())?) {
            fs::copy(entry.path(), &target)?;
            changed = true;
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_copied() {
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        fs::create_dir(from.path().join("inner")).unwrap();
        fs::write(from.path().join("inner/lock"), "1").unwrap();
        assert!(copy(from.path(), to.path()).unwrap());
        assert!(!copy(from.path(), to.path()).unwrap());
        fs::write(from.path().join("inner/lock"), "2").unwrap();
        assert!(copy(from.path(), to.path()).unwrap());
        assert_eq!(fs::read(to.path().join("inner/lock")).unwrap(), b"2");
    }
}
