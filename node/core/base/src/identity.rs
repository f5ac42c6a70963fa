//! The identity of a data directory: format, AZ, nonce, and the cluster that it belongs to.
//!
//! Owns `identity.toml`. Invariant: a directory belongs to one node of one cluster for ever; a node
//! refuses a directory of another format, or of another node, before it changes anything in it.
//! Must not know what else the directory holds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;

use crate::disk::{Disk, Open};
use crate::entropy::Entropy;
use crate::members::Successor;

/// Format of a founder's data directory as a whole.
const FORMAT: u32 = 1;
/// Format of a directory that has joined or was restored. Releases up to 0.4.0 would take it for a
/// founder's.
pub const FORMAT_JOINED: u32 = 2;
/// The name of the file.
pub const FILE: &str = "identity.toml";
/// The file in which a directory remembers that its cluster has refused it.
pub const REFUSED_FILE: &str = "refused.toml";
/// The subdirectory in which `--rejoin` keeps the old data.
const SET_ASIDE: &str = "set-aside";
/// No file that is read as a whole is longer.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What `identity.toml` says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Format of the directory.
    pub format: u32,
    /// The AZ whose replicas live here.
    pub az: String,
    /// Random number that tells this directory from any other, also from a later empty one in its
    /// place.
    pub nonce: String,
    /// Whether the log was created. A directory that had a log and has none has lost it, and is no
    /// new node.
    #[serde(default)]
    pub log_created: bool,
    /// Whether a peer has shown that the directory lacks durable writes. It never runs under its id
    /// again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stale: bool,
    /// In a directory that `tristream restore` wrote: the first of the three consecutive node ids
    /// that its logs name. This directory founds the cluster, whichever zone it is in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_ids_from: Option<NodeId>,
    /// Set once the directory belongs to a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<Founding>,
    /// The nodes that joined later, as far as this node has learned of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<Successor>,
    /// The nodes that were removed, likewise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<NodeId>,
}

impl Identity {
    /// The identity of an empty directory.
    pub fn new(az: &str, entropy: &dyn Entropy) -> Identity {
        Identity { format: FORMAT, az: az.to_owned(), nonce: entropy.uuid(), ..Identity::default() }
    }

    /// The node's id, once it belongs to a cluster.
    pub fn node(&self) -> Option<NodeId> {
        let successor = self.successors.iter().find(|successor| successor.nonce == self.nonce);
        let founder = || Some(self.founding.as_ref()?.names(self)?.node);
        successor.map(|successor| successor.node).or_else(founder)
    }
}

/// The founding document of a cluster, equal on all founders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    /// Name of the cluster: a UUID.
    pub cluster: String,
    /// Whether it began with the logs of a restored directory. Then no node writes a first entry of
    /// its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// Its first nodes.
    pub founders: Vec<Founder>,
}

/// One of the first nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// Its id.
    pub node: NodeId,
    /// Its AZ.
    pub az: String,
    /// The nonce of its directory.
    pub nonce: String,
}

impl Founding {
    /// The founder whose AZ and nonce `identity` has, if there is one.
    pub fn names(&self, identity: &Identity) -> Option<&Founder> {
        let is_its = |nonce: &str| planted!(EmptyFolderVotes) || nonce == identity.nonce;
        self.founders.iter().find(|f| f.az == identity.az && is_its(&f.nonce))
    }
}

/// A data directory that this process has locked.
pub struct LockedDirectory {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    _lock: Box<dyn Send + Sync>,
}

impl LockedDirectory {
    /// Locks the data directory, creates it if it is missing, and reads its identity. A directory
    /// without one gets a new identity for `az`, unless it holds a log.
    #[boxed]
    pub async fn open(
        disk: Arc<dyn Disk>,
        entropy: &dyn Entropy,
        dir: &Path,
        az: &str,
    ) -> anyhow::Result<(LockedDirectory, Identity)> {
        let shown = dir.display();
        disk.create_dir_all(dir)
            .with_context(|| format!("cannot create data directory {shown}"))?;
        let lock = disk.lock(dir).map_err(|error| {
            let what = match error.kind() {
                io::ErrorKind::WouldBlock => "is in use by another process",
                _ => "cannot be locked",
            };
            anyhow::Error::new(error).context(format!("data directory {shown} {what}"))
        })?;
        let directory = LockedDirectory { disk, dir: dir.to_owned(), _lock: lock };
        let names = directory.disk.list(dir).with_context(|| format!("cannot list {shown}"))?;
        if names.iter().any(|name| name == FILE) {
            let identity = directory.identity().await?;
            check(&identity, az, dir)?;
            return Ok((directory, identity));
        }
        check_no_log(&*directory.disk, dir)?;
        let identity = Identity::new(az, entropy);
        directory.save(&identity).await?;
        Ok((directory, identity))
    }

    /// Where the directory is.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    async fn identity(&self) -> anyhow::Result<Identity> {
        let path = self.dir.join(FILE);
        let bytes = self.read(FILE).await;
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        let text = std::str::from_utf8(&bytes).context("identity.toml is not text")?;
        parse(text, &self.dir)
    }

    /// Reads a small file of the directory.
    #[boxed]
    pub async fn read(&self, name: &str) -> io::Result<Bytes> {
        let file = self.disk.open(&self.dir.join(name), Open::Existing)?;
        file.read_at(0, file.len()?.min(FILE_BYTES_MAX) as usize).await
    }

    /// Replaces `identity.toml` in one step; durable when it returns.
    #[boxed]
    pub async fn save(&self, identity: &Identity) -> anyhow::Result<()> {
        self.save_in(&self.dir, identity).await
    }

    async fn save_in(&self, dir: &Path, identity: &Identity) -> anyhow::Result<()> {
        let text = toml::to_string(identity).context("identity as TOML")?;
        let written = self.write_in(dir, FILE, text).await;
        written.with_context(|| format!("cannot write {}", dir.join(FILE).display()))
    }

    /// Replaces a small file of the directory in one step; durable when it returns.
    #[boxed]
    pub async fn write(&self, name: &str, text: String) -> io::Result<()> {
        self.write_in(&self.dir, name, text).await
    }

    async fn write_in(&self, dir: &Path, name: &str, text: String) -> io::Result<()> {
        let path = dir.join(name);
        let fresh = path.with_extension("tmp");
        if self.disk.list(dir)?.iter().any(|name| dir.join(name) == fresh) {
            self.disk.remove(&fresh)?;
        }
        let file = self.disk.open(&fresh, Open::New)?;
        file.write_at(0, vec![Bytes::from(text)]).await?;
        file.sync().await?;
        self.disk.rename(&fresh, &path)?;
        self.disk.sync_dir(dir).await
    }

    /// Where the data of `identity` is set aside.
    ///
    /// # Errors
    /// The data of an earlier identity is still there. A forgotten `--rejoin` would otherwise
    /// replace the node, and add a copy of its data, at every start.
    #[boxed]
    pub async fn aside(&self, identity: &Identity) -> anyhow::Result<PathBuf> {
        let aside = self.dir.join(SET_ASIDE);
        let earlier = match self.read(&format!("{SET_ASIDE}/{FILE}")).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(aside),
            earlier => earlier.with_context(|| format!("cannot read {}", aside.display()))?,
        };
        let earlier = toml::from_str::<Identity>(&String::from_utf8_lossy(&earlier));
        if !earlier.is_ok_and(|earlier| earlier.nonce == identity.nonce) {
            bail!(
                "this directory has rejoined before, and {} still holds its old data. Nothing was changed. Start \
                 without --rejoin, or move that subdirectory away to rejoin once more",
                aside.display()
            );
        }
        Ok(aside)
    }

    /// Moves the node's data into a subdirectory, which is a data directory itself. It may be
    /// repeated after a crash. The caller saves a new identity afterwards.
    #[boxed]
    pub async fn set_aside(&self, identity: &Identity) -> anyhow::Result<PathBuf> {
        let aside = self.aside(identity).await?;
        let failed = || format!("cannot move the old data to {}", aside.display());
        self.save(&Identity { is_stale: true, ..identity.clone() }).await?;
        self.disk.create_dir_all(&aside.join("log")).with_context(failed)?;
        self.save_in(&aside, identity).await?;
        let from = self.dir.join("log");
        let to = aside.join("log");
        self.move_files(&from, &to, |_| true).await.with_context(failed)?;
        let is_data = |name: &str| ["ages", crate::witness::FILE, REFUSED_FILE].contains(&name);
        self.move_files(&self.dir, &aside, is_data).await.with_context(failed)?;
        Ok(aside)
    }

    async fn move_files(&self, from: &Path, to: &Path, moves: fn(&str) -> bool) -> io::Result<()> {
        let names = match self.disk.list(from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names?,
        };
        for name in names.iter().filter(|name| moves(name)) {
            self.disk.rename(&from.join(name), &to.join(name))?;
        }
        self.disk.sync_dir(to).await?;
        self.disk.sync_dir(from).await
    }
}

/// Whether the data directory `dir` holds a segment of a log.
pub fn has_log(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    match disk.list(&dir.join("log")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        names => Ok(names?.iter().any(|name| name.contains(".seg"))),
    }
}

/// Refuses a directory that would pass for a new one, although it holds a log.
pub fn check_no_log(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    if has_log(disk, dir).with_context(|| format!("cannot list the log in {shown}"))? {
        bail!(
            "data directory {shown} holds a log, but no identity that names its cluster. Nothing was changed. Put its \
             {FILE} back. If that is lost and the other nodes are intact, move the directory away and start with \
             --join. Otherwise make a new cluster from it: tristream restore {shown} --data-dir NEW_DIR"
        );
    }
    Ok(())
}

/// Reads the text of the `identity.toml` in `dir`.
pub fn parse(text: &str, dir: &Path) -> anyhow::Result<Identity> {
    check_format(text, dir)?;
    toml::from_str(text).with_context(|| format!("{} is damaged", dir.join(FILE).display()))
}

/// Checked before the other fields are read, since a newer format may have others.
fn check_format(text: &str, dir: &Path) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Head {
        format: u32,
    }
    let head: Head = toml::from_str(text).context("identity.toml is damaged")?;
    if !(FORMAT..=FORMAT_JOINED).contains(&head.format) {
        bail!(
            "data directory {} has format {}, but this version supports only formats up to \
             {FORMAT_JOINED}: use the version that wrote it",
            dir.display(),
            head.format
        );
    }
    Ok(())
}

fn check(identity: &Identity, az: &str, dir: &Path) -> anyhow::Result<()> {
    if identity.az != az {
        bail!(
            "data directory {} belongs to the node in {}, not in {az}: check data_dir and az",
            dir.display(),
            identity.az
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;
    use crate::entropy::OsEntropy;

    async fn open(dir: &Path, az: &str) -> anyhow::Result<(LockedDirectory, Identity)> {
        LockedDirectory::open(Arc::new(RealDisk), &OsEntropy, dir, az).await
    }

    #[tokio::test]
    async fn a_folder_keeps_its_identity() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, mut identity) = open(dir.path(), "az-a").await.unwrap();
        identity.log_created = true;
        directory.save(&identity).await.unwrap();
        drop(directory);
        assert_eq!(open(dir.path(), "az-a").await.unwrap().1, identity);
    }

    #[tokio::test]
    async fn a_folder_of_another_node_or_format_is_refused_untouched() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), "az-a").await.unwrap());
        let file = dir.path().join(FILE);
        let before = std::fs::read(&file).unwrap();
        let error = open(dir.path(), "az-b").await.err().unwrap();
        assert!(error.to_string().contains("belongs to the node in az-a"), "{error}");
        assert_eq!(std::fs::read(&file).unwrap(), before);

        std::fs::write(&file, "format = 3\nwhatever = true\n").unwrap();
        let error = open(dir.path(), "az-a").await.err().unwrap();
        assert!(error.to_string().contains("has format 3"), "{error}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "format = 3\nwhatever = true\n");
    }

    #[tokio::test]
    async fn a_folder_serves_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let held = open(dir.path(), "az-a").await.unwrap();
        let error = open(dir.path(), "az-a").await.err().unwrap();
        assert!(error.to_string().contains("is in use by another process"), "{error}");
        drop(held);
        assert!(open(dir.path(), "az-a").await.is_ok());
    }

    #[tokio::test]
    async fn a_folder_that_cannot_be_locked_is_not_said_to_be_in_use() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("LOCK")).unwrap();
        let error = format!("{:#}", open(dir.path(), "az-a").await.err().unwrap());
        assert!(error.contains("cannot be locked"), "{error}");
        assert!(error.contains("Is a directory"), "{error}");
        assert!(!error.contains("another process"), "{error}");
    }
}
