//! Pid files: `node.pid` in a node's data directory, and `up.pid` in the directory of a
//! `tristream up`.
//!
//! Invariant: a process that a file names counts only if it is alive and a `tristream` that runs a
//! node (or `up`), because the system reuses process ids.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, test_kill_process};

/// Name of the file within a node's data directory.
pub const NAME: &str = "node.pid";
/// Name of the file within a cluster's directory.
pub const UP_NAME: &str = "up.pid";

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
    running(read_at(&data_dir.join(NAME))?, "node")
}

/// The process of the `tristream up` that runs the cluster of this directory.
pub fn up(cluster_dir: &Path) -> Option<Pid> {
    running(read_at(&cluster_dir.join(UP_NAME))?, "up")
}

/// The process of this number, if it is alive and was started as `tristream COMMAND`.
fn running(number: u32, command: &str) -> Option<Pid> {
    let pid = Pid::from_raw(i32::try_from(number).ok()?)?;
    test_kill_process(pid).ok()?;
    // A system without /proc cannot tell, so the pid file must do.
    let Ok(arguments) = fs::read(format!("/proc/{number}/cmdline")) else {
        return (!Path::new("/proc/self").exists()).then_some(pid);
    };
    let mut arguments = arguments.split(|byte| *byte == 0).skip(1);
    arguments.any(|argument| argument == command.as_bytes()).then_some(pid)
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
