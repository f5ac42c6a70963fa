//! Processes that look like those of a cluster, for tests of pid files.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tristream_cli::pid_file::{LOCK_NAME, NAME, node};

/// A process that has the arguments of a `tristream COMMAND`. It ends when it is dropped.
pub(crate) struct Fake(Child);

impl Fake {
    pub(crate) fn up() -> Fake {
        Fake::start("up", Stdio::null())
    }

    /// It has the lock file of this directory open, and is named in its pid file.
    pub(crate) fn node(dir: &Path) -> Fake {
        let lock = File::create(dir.join(LOCK_NAME)).expect("a lock file");
        let fake = Fake::start("node", lock.into());
        fs::write(dir.join(NAME), fake.id().to_string()).expect("written");
        fake
    }

    fn start(command: &str, open_file: Stdio) -> Fake {
        // The shell waits for a line that never comes.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "echo; read -r line", command]).stderr(open_file);
        let mut shell =
            shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
        // The system shows the arguments of a process only some time after its start.
        let output = shell.stdout.as_mut().expect("piped");
        output.read_exact(&mut [0]).expect("it runs");
        Fake(shell)
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn only_the_process_that_runs_the_node_of_a_directory_counts() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(NAME);
    let fake = Fake::node(dir.path());
    assert_eq!(node(dir.path()).map(|pid| pid.to_string()), Some(fake.id().to_string()));
    fs::remove_file(dir.path().join(LOCK_NAME)).expect("deleted");
    assert!(node(dir.path()).is_some(), "it still runs");
    drop(fake);
    assert_eq!(node(dir.path()), None, "it has ended");

    let other_dir = tempfile::tempdir().expect("a directory");
    let other_node = Fake::node(other_dir.path());
    for number in [other_node.id(), std::process::id(), 0] {
        fs::write(&path, number.to_string()).expect("written");
        assert_eq!(node(dir.path()), None, "{number}");
    }
}
