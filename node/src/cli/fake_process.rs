//! Processes that look like those of a cluster, for tests of pid files.

use std::fs;
use std::io::Read;
use std::process::{Child, Command, Stdio};

use tristream_cli::pid_file::{NAME, node};

/// A process that has the arguments of a `tristream COMMAND`. It ends when it is dropped.
pub(crate) struct Fake(Child);

impl Fake {
    pub(crate) fn start(command: &str) -> Fake {
        // The shell waits for a line that never comes.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "echo; read -r line", command]);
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
fn only_a_process_that_runs_a_node_counts() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(NAME);
    fs::write(&path, std::process::id().to_string()).expect("written");
    assert_eq!(node(dir.path()), None, "this is a test, no node");
    fs::write(&path, "0").expect("written");
    assert_eq!(node(dir.path()), None);
    let fake = Fake::start("node");
    fs::write(&path, fake.id().to_string()).expect("written");
    assert_eq!(node(dir.path()).map(|pid| pid.to_string()), Some(fake.id().to_string()));
    drop(fake);
    assert_eq!(node(dir.path()), None, "it has ended");
}
