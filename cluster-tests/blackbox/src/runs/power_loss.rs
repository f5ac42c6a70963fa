//! The disk of `tristream-lab power-loss`: an ext4 image that loses what was not synced whenever
//! the nodes die.
//!
//! Invariant: only an image that this module has created, in a private directory, is ever mounted
//! or shut down. `kill_all.rs` runs the load and chooses the moments.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use tokio::process::Command;
use tristream_interpose::loop_mount::LoopMount;

use crate::clusters::admin;
use crate::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use crate::command;

/// The file is sparse.
const IMAGE_BYTES: u64 = 16 << 30;
/// A start would replace these if they were empty, so only a comparison shows that they were
/// durable.
const START_FILES: [&str; 6] = [
    "az-c/node.toml",
    "az-c/tls.toml",
    "tls/ca.pem",
    "tls/node.pem",
    "tls/node.key",
    "worker/worker.toml",
];

/// A mounted image. Dropping it unmounts and deletes it.
#[derive(Debug)]
pub struct Image {
    file: PathBuf,
    mount_point: PathBuf,
    _dir: tempfile::TempDir,
}

impl Image {
    /// Creates an image in the temporary directory, and mounts it.
    pub async fn create() -> anyhow::Result<Image> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("tristream-image-").permissions(Permissions::from_mode(0o700));
        let dir = builder.tempdir()?;
        let file = dir.path().join("ext4");
        let mount_point = dir.path().join("mount");
        File::create_new(&file)?.set_len(IMAGE_BYTES)?;
        fs::create_dir(&mount_point)?;
        let image = Image { file, mount_point, _dir: dir };
        let needs = "cannot set up the disk image, which needs root, mkfs.ext4 and a loop device";
        let made =
            run(Command::new("mkfs.ext4").args(["-q", "-T", "largefile"]).arg(&image.file)).await;
        made.context(needs)?;
        image.mount().await.context(needs)?;
        Ok(image)
    }

    /// Where it is mounted.
    pub(super) fn path(&self) -> PathBuf {
        self.mount_point.clone()
    }

    /// Stops the nodes and the disk at the same moment, and mounts what is left.
    pub(super) async fn cut_power(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let data = cluster.data_dir();
        let read = |name: &str| fs::read(data.join(name)).ok();
        let before = START_FILES.map(|name| (name, read(name)));
        let mount = LoopMount::open(&self.mount_point, &self.file)?;
        ZONES.into_iter().try_for_each(|zone| cluster.strike(zone))?;
        mount.shut_down().context("cannot shut down the disk image")?;
        cluster.kill_all().await?;
        admin::wait("the processes to release the disk image", PROCESS_LIMIT, async || {
            Ok(run(Command::new("umount").arg(&self.mount_point)).await.ok())
        })
        .await?;
        self.mount().await?;
        let lost = before.iter().filter(|(name, content)| read(name) != *content);
        let lost = Vec::from_iter(lost.map(|(name, _)| *name));
        ensure!(lost.is_empty(), "the power loss damaged {}", lost.join(", "));
        Ok(())
    }

    async fn mount(&self) -> anyhow::Result<()> {
        let paths = [&self.file, &self.mount_point];
        run(Command::new("mount").args(["-t", "ext4", "-o", "loop"]).args(paths)).await
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // The kernel frees the loop device when the last process has closed its files.
        let _ = std::process::Command::new("umount").arg("--lazy").arg(&self.mount_point).output();
    }
}

async fn run(command: &mut Command) -> anyhow::Result<()> {
    command::stdout(command, PROCESS_LIMIT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This only opens the directory, so it shuts nothing down even if it fails.
    #[test]
    fn a_directory_on_which_the_image_is_not_mounted_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("ext4");
        fs::write(&image, "").unwrap();
        let refused = LoopMount::open(dir.path(), &image).unwrap_err();
        assert!(refused.to_string().contains("is not a loop mount"), "{refused}");
    }
}
