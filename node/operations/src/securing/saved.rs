//! The files that a node keeps about security: its secrets, and `security.toml` with its stage.
//!
//! Invariants: a node that was secured starts secured, and only with a secret that it had before.
//! Nothing here ever invents a secret.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use serde::{Deserialize, Serialize};
use tristream_base::disk::Disk;
use tristream_base::identity::LockedDirectory;
use tristream_base::trust::Stage;
use tristream_security::Secrets;

/// The name of the file with the stage. An open node has none.
pub const FILE: &str = "security.toml";
const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;

/// What `security.toml` says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// `None` in a new directory that had a secret from its first start, until it has learned the
    /// cluster's stage. Such a node enforces.
    pub stage: Option<Stage>,
    /// The IDs of the node's secrets.
    pub(super) secrets: Vec<String>,
}

impl Saved {
    /// The state of a directory that has no such file.
    pub(super) const OPEN: Saved = Saved { stage: Some(Stage::Open), secrets: Vec::new() };

    pub(super) async fn load(directory: &LockedDirectory) -> anyhow::Result<Saved> {
        let failed = || format!("cannot read {}", directory.path().join(FILE).display());
        match directory.read(FILE).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Saved::OPEN),
            bytes => toml::from_slice(&bytes.with_context(failed)?).with_context(failed),
        }
    }

    pub(super) async fn save(&self, directory: &LockedDirectory) -> anyhow::Result<()> {
        let written = directory.write(FILE, toml::to_string(self)?).await;
        written.with_context(|| format!("cannot write {}", directory.path().join(FILE).display()))
    }

    /// Refuses the secrets of a secured node unless they include one that it had before.
    pub(super) fn check(&self, secrets: Option<&Secrets>, path: &Path) -> anyhow::Result<()> {
        let is_known = |it: &Secrets| self.secrets.iter().any(|id| it.get(id).is_some());
        if self.stage == Some(Stage::Open) || secrets.is_some_and(is_known) {
            return Ok(());
        }
        let problem = if secrets.is_some() { "has another secret" } else { "is missing" };
        bail!(
            "this node is secured with the cluster secret {}, but {} {problem}. Put the secret back, for example from \
             another node",
            self.secrets.join(" or "),
            path.display()
        )
    }
}

/// The file with a node's secrets.
pub(super) struct SecretFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
}

impl SecretFile {
    /// `None` if the file does not exist.
    pub(super) async fn read(&self) -> anyhow::Result<Option<Secrets>> {
        let path = self.path.display();
        let read = async {
            let file = self.disk.open_to_read(&self.path)?;
            file.read_at(0, file.len()?.min(SECRET_FILE_BYTES_MAX) as usize).await
        };
        let bytes = match read.await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes,
        };
        let bytes = bytes.with_context(|| format!("cannot read {path}"))?;
        let secrets = Secrets::parse(&String::from_utf8_lossy(&bytes));
        secrets.map(Some).map_err(|why| anyhow!("{path} is not a secret file: {why}"))
    }

    /// Writes the secrets. `writer` distinguishes this node's temporary file from those of other
    /// nodes that share the secret file.
    pub(super) async fn write(&self, secrets: &Secrets, writer: &str) -> anyhow::Result<()> {
        let write = async {
            let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
            let dir = dir.unwrap_or(Path::new("."));
            self.disk.create_dir_all(dir)?;
            let draft = self.path.with_extension(format!("{writer}.tmp"));
            let file = self.disk.create_private(&draft)?;
            file.write_synced(0, vec![secrets.text().into()]).await?;
            self.disk.rename(&draft, &self.path)?;
            self.disk.sync_dir(dir).await
        };
        write.await.with_context(|| format!("cannot write {}", self.path.display()))
    }
}
