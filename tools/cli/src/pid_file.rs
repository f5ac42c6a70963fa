//! Pid files: `node.pid` in a node's data directory, and `up.pid` in the directory of a
//! `tristream up`.
//!
//! Invariant: a process that a file names counts only if it is alive and has the lock file of the
//! node's directory open (or is a `tristream up`), because the system reuses process ids.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, test_kill_process};

/// Name of the file within a node's data directory.
pub const NAME: &str = "node.pid";
/// Name of the file within a cluster's directory.
pub const UP_NAME: &str = "up.pid";
/// The file that a node keeps open and locked within its data directory.
pub const LOCK_NAME: &str = "LOCK";

/// The pid file of this process. Dropping it removes the file, unless the file names another
/// process by then.
pub struct PidFile {
    path: PathBuf,
}

impl PidFile {
    /// Writes the id of this process. The caller must hold the lock of the directory; an existing
    /// file was then left by a process that was killed.
    pub fn write(data_dir: &Path) -> io::Result<PidFile> {
        PidFile::write_at(data_dir.join(NAME))
    }

    /// The same for a `tristream up` and the directory of its cluster.
    pub fn write_up(cluster_dir: &Path) -> io::Result<PidFile> {
        PidFile::write_at(cluster_dir.join(UP_NAME))
    }

    fn write_at(path: PathBuf) -> io::Result<PidFile> {
        match fs::write(&path, format!("{}\n", std::process::id())) {
            // The node must run, because deleting a stream is how space is freed.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) =>
            {
                crate::screen::say(format!(
                    "tristream: running without {}: {error}",
                    path.display()
                ));
                let _ = fs::remove_file(&path);
            }
            written => written?,
        }
        Ok(PidFile { path })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if read_at(&self.path) == Some(std::process::id()) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// The process that runs the node of this data directory.
pub fn node(data_dir: &Path) -> Option<Pid> {
    let pid = alive(&data_dir.join(NAME))?;
    let is_node = !can_inspect_processes() || has_lock_file_open(pid, data_dir);
    is_node.then_some(pid)
}

/// The process of the `tristream up` that runs the cluster of this directory.
pub fn up(cluster_dir: &Path) -> Option<Pid> {
    let pid = alive(&cluster_dir.join(UP_NAME))?;
    let is_up = !can_inspect_processes() || has_argument(pid, "up");
    is_up.then_some(pid)
}

/// The process that a pid file names, if it is alive.
fn alive(path: &Path) -> Option<Pid> {
    let pid = Pid::from_raw(i32::try_from(read_at(path)?).ok()?)?;
    test_kill_process(pid).ok().map(|()| pid)
}

/// On a system without /proc, the pid file must do.
fn can_inspect_processes() -> bool {
    Path::new("/proc/self").exists()
}

/// This does not try the lock, because that could refuse a node which is starting.
fn has_lock_file_open(pid: Pid, data_dir: &Path) -> bool {
    let Ok(data_dir) = data_dir.canonicalize() else { return false };
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };

    // The node keeps running if somebody deletes the file.
    let paths = [data_dir.join(LOCK_NAME), data_dir.join(format!("{LOCK_NAME} (deleted)"))];
    let mut open = descriptors.flatten().filter_map(|it| fs::read_link(it.path()).ok());
    open.any(|path| paths.contains(&path))
}

fn has_argument(pid: Pid, word: &str) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).skip(1).any(|argument| argument == word.as_bytes())
}

fn read_at(path: &Path) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_there_while_the_node_runs() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(NAME), "1\n").expect("left by a killed process");
        let file = PidFile::write(dir.path()).expect("written");
        assert_eq!(read_at(&dir.path().join(NAME)), Some(std::process::id()));
        drop(file);
        assert_eq!(read_at(&dir.path().join(NAME)), None);
    }

    #[test]
    fn the_file_of_another_process_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = PidFile::write(dir.path()).expect("written");
        fs::write(dir.path().join(NAME), "1\n").expect("written");
        drop(file);
        assert_eq!(read_at(&dir.path().join(NAME)), Some(1));
    }
}
