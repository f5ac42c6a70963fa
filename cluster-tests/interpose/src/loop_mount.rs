//! Shuts down an ext4 image without flushing it, which loses what a power loss would.
//!
//! Invariant: the call stops a whole file system, so it is made only on a descriptor that is known
//! to be within the image.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587D;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// An open directory within a mounted image. Later mounts and unmounts cannot change what it refers
/// to.
#[derive(Debug)]
pub struct LoopMount(File);

impl LoopMount {
    /// Fails unless the kernel reports that `dir` is on a loop device whose backing file is
    /// `image`.
    pub fn open(dir: &Path, image: &Path) -> io::Result<LoopMount> {
        let opened = File::open(dir)?;
        let image = image.canonicalize()?;
        let device = opened.metadata()?.dev();
        let major = libc::major(device as _);
        let minor = libc::minor(device as _);
        let backing =
            fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"));
        let is_image = backing.is_ok_and(|file| file == format!("{}\n", image.display()));
        if !is_image || device == image.metadata()?.dev() {
            let dir = dir.display();
            let image = image.display();
            return Err(io::Error::other(format!("{dir} is not a loop mount of {image}")));
        }
        Ok(LoopMount(opened))
    }

    /// Discards all that was not synced. The file system fails every call until it is mounted
    /// again.
    pub fn shut_down(self) -> io::Result<()> {
        let flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
        // SAFETY: the descriptor is open, and the kernel reads one `u32` through the pointer.
        match unsafe { libc::ioctl(self.0.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}
