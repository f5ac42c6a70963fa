//! Finds the binary of this process, to start it again.
//!
//! Invariant: a child runs the same version as its parent, also after a build or an upgrade has
//! replaced the file.

use std::io;
use std::path::PathBuf;

/// On Linux, this link leads to the running binary even if its file is gone.
const RUNNING: &str = "/proc/self/exe";

/// A path that starts this binary.
pub fn path() -> io::Result<PathBuf> {
    // A process is named after its path, so `pgrep tristream` needs the usual one.
    let usual = std::env::current_exe()?;
    Ok(if usual.exists() { usual } else { RUNNING.into() })
}
