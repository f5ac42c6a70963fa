//! Writes the files that a later start needs, for the commands, the agent, the worker and backups.
//!
//! Invariants: after a power loss, a file has either its old or its new content, and what a
//! function has written or created is durable when it returns. Nodes write their data through their
//! own disk, which the simulation replaces.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use anyhow::Context;

/// What [`write()`] appends to the name of a file while it is incomplete.
pub const DRAFT: &str = ".tmp";

/// Creates or replaces a file that has one writer at a time. The umask applies to `mode`.
pub fn write(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(DRAFT);
    write_via(draft.as_ref(), path, content, mode, |from, to| fs::rename(from, to))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Writes `draft`, and calls `publish` to rename or link it to `path`. Concurrent writers need
/// different drafts.
pub fn write_via(
    draft: &Path,
    path: &Path,
    content: &[u8],
    mode: u32,
    publish: impl FnOnce(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    // A draft that a crash has left may have another mode.
    let _ = fs::remove_file(draft);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(draft)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    let published = written.and_then(|()| publish(draft, path));
    let _ = fs::remove_file(draft);
    published.and_then(|()| sync_name(path))
}

/// Creates a directory and its missing parents. Existing ones keep their mode.
pub fn create_dir_all(dir: &Path, mode: u32) -> io::Result<()> {
    let dir = Path::new(".").join(dir);
    let missing = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.exists()));
    DirBuilder::new().recursive(true).mode(mode).create(&dir)?;
    missing.into_iter().try_for_each(sync_name)
}

/// Reads a file; `None` if it is missing, empty or all zeros. Releases up to 0.7.0 did not sync
/// some files, and a power loss left them so.
pub fn read(path: &Path) -> anyhow::Result<Option<String>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("cannot read {}", path.display()))?,
    };
    Ok(Some(text).filter(|text| text.bytes().any(|byte| byte != 0)))
}

/// Syncs the directory that contains `path`. That is impossible in a directory that may be written
/// but not read.
fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(Path::new(".").join(path.parent().unwrap_or(path))) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_write_replaces_a_leftover_draft_and_a_failed_one_changes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b");
        let path = dir.join("file");
        let draft = dir.join("file.tmp");
        create_dir_all(&dir, 0o700).unwrap();
        fs::write(&draft, "left by a crash").unwrap();
        write(&path, b"first", 0o600).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        write_via(&draft, &path, b"second", 0o600, |_, _| Err(ErrorKind::Other.into()))
            .unwrap_err();
        assert_eq!(read(&path).unwrap().as_deref(), Some("first"));
        assert!(!draft.exists());
    }
}
