//! The checkpoints: a locked directory with one file for each flow.
//!
//! Invariant: a file is replaced atomically and durably. It holds the positions *after* the unacknowledged batch, and
//! that batch itself, so a repeat is identical even if the log files or the configuration have changed.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use tristream_cli::durable;

use crate::batch::{Batch, Id};
use crate::tail::Cursor;

const VERSION: u32 = 1;

/// The state directory, which no other agent uses while this value exists.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl Directory {
    pub(crate) async fn lock(path: PathBuf) -> anyhow::Result<Directory> {
        let context = || format!("cannot use the state directory {}", path.display());
        durable::create_dir_all(&path, 0o700).with_context(context)?;
        let lock = File::create(path.join("agent.lock")).with_context(context)?;
        // An agent that was just killed may still hold the lock.
        for _ in 0..20 {
            match lock.try_lock() {
                Ok(()) => return Ok(Directory { path, _lock: lock }),
                Err(TryLockError::WouldBlock) => {
                    tokio::time::sleep(Duration::from_millis(50)).await
                }
                Err(TryLockError::Error(error)) => return Err(error).with_context(context),
            }
        }
        bail!("another agent is using {}: stop it, or specify another --state", path.display())
    }

    /// The checkpoint file of the flow with this name.
    pub(crate) fn file(&self, flow: &str) -> PathBuf {
        self.path.join(format!("{}.checkpoint", crate::short_hash(flow.as_bytes())))
    }
}

/// Whether a file is one that an agent writes, which a wide pattern may match.
pub(crate) fn is_own(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "checkpoint" || it == "checkpoint-new")
}

/// The checkpoint of one flow.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct State {
    version: u32,
    /// The id of the newest batch. It is random at first, so that no two flows share an id.
    pub(crate) last: Id,
    /// The files, oldest first.
    pub(crate) cursors: Vec<Cursor>,
    pub(crate) pending: Option<Batch>,
}

impl State {
    pub(crate) fn new() -> anyhow::Result<State> {
        let mut last = Id::default();
        let read = File::open("/dev/urandom").and_then(|mut it| it.read_exact(&mut last));
        read.context("cannot read /dev/urandom")?;
        Ok(State { version: VERSION, last, cursors: vec![], pending: None })
    }

    pub(crate) fn load(path: &Path) -> anyhow::Result<Option<State>> {
        let name = path.display();
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {name}"))?,
        };
        let state: State = serde_json::from_slice(&bytes).with_context(|| {
            format!("{name} is corrupt; without it, the flow starts over and may repeat lines")
        })?;
        ensure!(state.version == VERSION, "{name} was written by another version of the agent");
        Ok(Some(state))
    }

    pub(crate) fn save(&self, path: &Path) -> anyhow::Result<()> {
        let (draft, content) = (path.with_extension("checkpoint-new"), serde_json::to_vec(self)?);
        durable::write_via(&draft, path, &content, 0o600, |from, to| fs::rename(from, to))
            .with_context(|| format!("cannot write the checkpoint {}", path.display()))
    }
}

/// Serializes bytes as a Base64 string.
pub(crate) mod base64_text {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(de::Error::custom)
    }
}
