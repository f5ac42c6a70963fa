//! A file for each node of a `tristream up` that says when its pause or kill will end.
//!
//! Invariant: the file counts only while it is locked by the command that will end the fault.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use crate::when;

const DIRECTORY: &str = "up.halts";

/// Replaces what was announced for a node. The announcement holds until the file is dropped.
pub(super) fn announce(cluster: &Path, name: &str, last: Option<Duration>) -> Option<File> {
    // A full disk must not prevent a fault, so the announcement is optional.
    let _ = fs::remove_file(cluster.join(DIRECTORY).join(name));
    write(&cluster.join(DIRECTORY), name, last?).ok()
}

fn write(directory: &Path, name: &str, last: Duration) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let mut file = File::create_new(directory.join(name))?;
    file.lock()?;
    write!(file, "{}", when::now().0 + last.as_millis() as u64)?;
    Ok(file)
}

/// `None` unless a command is waiting to end the node's fault.
pub(super) fn time_left(cluster: &Path, name: &str) -> Option<Duration> {
    let file = File::open(cluster.join(DIRECTORY).join(name)).ok()?;
    let is_abandoned = file.try_lock_shared().is_ok();
    if is_abandoned {
        return None;
    }

    let end: u64 = io::read_to_string(file).ok()?.parse().ok()?;
    Some(Duration::from_millis(end.saturating_sub(when::now().0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_ends_with_its_command_or_with_the_next_fault() {
        let cluster = tempfile::tempdir().expect("a directory");
        let cluster = cluster.path();
        let hour = Duration::from_secs(3600);

        let first = announce(cluster, "az-a", Some(hour));
        assert!(time_left(cluster, "az-a") > Some(hour / 2));
        assert!(announce(cluster, "az-a", None).is_none());
        assert_eq!(time_left(cluster, "az-a"), None);
        drop(first);

        drop(announce(cluster, "az-a", Some(hour)));
        assert_eq!(time_left(cluster, "az-a"), None);
    }
}
