//! Restore points, and what the metadata remembers of them in order to notice another cluster under
//! the same prefix.
//!
//! A point is stored as `"TSAP" | format u8 | length u32 | CRC-32C u32 | RestorePoint, compressed
//! with zstd`. Its name is the time for which the cluster had run, and a nonce. Invariant: the
//! metadata has a name before the store has it.

use std::time::Duration;

use prost::Message;
use serde::{Deserialize, Serialize};
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::{RestorePoint, ShardCut};

use crate::object::{damaged, unwrap, wrap};
use crate::{Archive, Error, Result, blocking};

const MAGIC: &[u8; 4] = b"TSAP";
/// How many points in a row may fail before the first is assumed never to arrive.
const PENDING_MAX: usize = 64;

/// The archive in a cluster's metadata. A stored format: fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// A command takes effect only if it has the next revision.
    pub revision: u64,
    /// The location, for people.
    pub url: String,
    /// Where the cluster writes. It is chosen anew after a restore or a recovery.
    pub prefix: Option<String>,
    /// The prefix before that restore or recovery.
    pub former: Option<String>,
    /// The earlier prefixes in which the cluster deletes what it does not need.
    pub adopted: Vec<String>,
    /// The name of the newest point that is known to be stored, or empty.
    pub newest: String,
    /// When the last successful point began, or 0.
    pub newest_ms: u64,
    /// The names that were chosen since `newest`.
    pub pending: Vec<String>,
    /// Why the cluster neither uploads, evicts nor deletes.
    pub halted: Option<String>,
    /// Whether the operator has chosen that points hold the storage keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub includes_storage_keys: bool,
}

impl State {
    /// The prefix, while the cluster may write to it.
    pub fn writable(&self) -> Option<&str> {
        if self.halted.is_none() { self.prefix.as_deref() } else { None }
    }

    /// The state after a restore or a recovery.
    pub fn succeeded(&self, adopts: bool) -> State {
        let adopted = if adopts {
            self.adopted.iter().chain(&self.prefix).cloned().collect()
        } else {
            Vec::new()
        };
        let former = self.prefix.clone().or(self.former.clone());
        let includes_storage_keys = self.includes_storage_keys;
        State { url: self.url.clone(), former, adopted, includes_storage_keys, ..State::default() }
    }

    /// Notes that a point of this cluster is stored.
    pub fn stored(&mut self, name: &str) {
        self.newest = name.max(&self.newest).to_owned();
        self.pending.retain(|pending| **pending > *name);
    }

    /// Names the next point. The cluster has run for `elapsed` since it named the last.
    pub fn name_next(&mut self, elapsed: Duration, nonce: u64) -> String {
        let before = running_ms(self.pending.last().unwrap_or(&self.newest)).unwrap_or(0);
        let name = format!("{:016}-{nonce:016x}", before + 1 + elapsed.as_millis() as u64);
        self.pending.push(name.clone());
        self.pending.drain(..self.pending.len().saturating_sub(PENDING_MAX));
        name
    }
}

/// The running time in the name of a point. `None` for any other name.
pub(crate) fn running_ms(name: &str) -> Option<u64> {
    let (time, nonce) =
        name.split_once('-').filter(|(time, nonce)| time.len() == 16 && nonce.len() == 16)?;
    u64::from_str_radix(nonce, 16).ok().and(time.parse().ok())
}

pub(crate) fn key(prefix: &str, name: &str) -> String {
    format!("{prefix}/points/{name}")
}

/// Parses a stored point.
pub fn decode(key: &str, bytes: &[u8]) -> Result<RestorePoint> {
    let raw = zstd::decode_all(unwrap(MAGIC, key, bytes)?).map_err(|it| damaged(key, it))?;
    RestorePoint::decode(bytes::Bytes::from(raw)).map_err(|it| damaged(key, it))
}

/// The state of a shard in a point.
pub fn shard(point: &RestorePoint, group: GroupId) -> Option<&ShardCut> {
    point.shards.binary_search_by_key(&group.0, |cut| cut.group).ok().map(|at| &point.shards[at])
}

impl Archive {
    /// The names of the points under a prefix, oldest first.
    #[boxed]
    pub async fn points(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = self.list(&format!("{prefix}/points")).await?;
        names.retain(|name| running_ms(name).is_some());
        Ok(names)
    }

    /// Reads a point.
    #[boxed]
    pub async fn point(&self, prefix: &str, name: &str) -> Result<RestorePoint> {
        let key = key(prefix, name);
        let bytes = self.read(&key, None).await?;
        blocking(move || decode(&key, &bytes)).await
    }

    /// The newest point under a prefix that is not damaged. It fails if all are, and is `None` if
    /// there is none.
    #[boxed]
    pub async fn newest_intact_point(&self, prefix: &str) -> Result<Option<RestorePoint>> {
        let mut found = Ok(None);
        for name in self.points(prefix).await?.iter().rev() {
            found = self.point(prefix, name).await.map(Some);
            if !matches!(found, Err(Error::Damaged(..))) {
                break;
            }
        }
        found
    }

    /// Fails if the location has changed, and the new one lacks the cluster's marker or its newest
    /// point.
    #[boxed]
    pub async fn check_location(&self, state: &State) -> Result<()> {
        let prefix = state.prefix.as_ref().or(state.former.as_ref());
        if state.url == self.settings().url {
            return Ok(());
        }
        let Some(prefix) = prefix else {
            return Ok(());
        };
        self.find_marker(prefix).await?;
        if self.points(prefix).await?.pop().unwrap_or_default() >= state.newest {
            Ok(())
        } else {
            Err(Error::Missing(key(prefix, &state.newest)))
        }
    }

    /// Stores a point.
    #[boxed]
    pub async fn write_point(&self, prefix: &str, name: &str, point: RestorePoint) -> Result<()> {
        let body = blocking(move || {
            let compressed = zstd::bulk::compress(&point.encode_to_vec(), 1);
            Ok(wrap(MAGIC, &compressed.map_err(|error| Error::Unavailable(error.to_string()))?))
        });
        self.create(&key(prefix, name), body.await?.into()).await.map(drop)
    }

    /// The prefix of the cluster that has taken `prefix` over.
    #[boxed]
    pub async fn adopter(&self, prefix: &str) -> Result<Option<String>> {
        match self.read(&format!("{prefix}/adopted"), None).await {
            Err(Error::Missing(_)) => Ok(None),
            name => Ok(Some(String::from_utf8_lossy(&name?).into_owned())),
        }
    }

    /// Takes `former` over for the cluster of `prefix`, unless another one has. Returns the prefix
    /// of its owner.
    pub(crate) async fn adopt(&self, former: &str, prefix: &str) -> Result<Option<String>> {
        if let Some(owner) = self.adopter(former).await? {
            return Ok(Some(owner));
        }
        let key = format!("{former}/adopted");
        let name = bytes::Bytes::from(prefix.to_owned());
        match self.create(&key, name.clone()).await {
            // The operator has deleted the directory of a discarded cluster.
            Err(Error::Missing(_)) => {
                self.mark(former).await?;
                self.create(&key, name).await?
            }
            created => created?,
        };
        self.adopter(former).await
    }

    /// The names of a cluster's points, or else why its prefix now belongs to another cluster.
    #[boxed]
    pub async fn own_points(
        &self,
        prefix: &str,
        state: &State,
    ) -> Result<std::result::Result<Vec<String>, String>> {
        if let Some(adopter) = self.adopter(prefix).await? {
            return Ok(Err(format!(
                "the cluster {adopter} has adopted it: move the clients there, and stop this cluster"
            )));
        }
        let names = self.points(prefix).await?;
        let foreign =
            names.iter().find(|name| **name > state.newest && !state.pending.contains(name));
        Ok(match foreign.filter(|_| !planted!(ForkUnchecked)) {
            Some(name) => Err(format!(
                "it has the restore point {} of a copy of this cluster, or the disks were reset to an older state: see \
                 docs/operating/archive.md",
                key(prefix, name)
            )),
            None => Ok(names),
        })
    }
}
