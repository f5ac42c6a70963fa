//! The checkpoints: a locked directory with one file for each flow.
//!
//! Invariant: a checkpoint changes atomically and durably. It holds the positions *after* the
//! unacknowledged batch, and that batch itself, so a repeat is identical even if the log files or
//! the configuration have changed.
//!
//! The first line of a file is a snapshot, and each further line is an update. A new snapshot
//! replaces them when they are about as large, so the cost of a batch does not depend on idle
//! files.

mod version_1;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tristream_cli::durable;
use tristream_proto::domain::SequenceNumber;

use crate::batch::{Batch, Id};
use crate::cursor::{Cursor, Rank};
use crate::inode::Stamp;
use crate::rejects;

const VERSION: u32 = 2;
/// With up to this many files, every change is written as a snapshot.
const FEW_FILES: usize = 8;
/// The bytes of updates that may follow a snapshot, for each file.
const UPDATE_BYTES_PER_FILE: usize = 2048;
/// A restore lets the IDs of new shards begin at the next multiple of this number.
const SHARDS_PER_ERA: u32 = 1_000_000;
const SHARDS_MAX: usize = 64;

/// The state directory, which no other agent uses while this value exists.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl Directory {
    pub(crate) async fn lock(path: PathBuf) -> anyhow::Result<Directory> {
        let context = || format!("cannot use the state directory {} (see --state)", path.display());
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

    pub(crate) fn checkpoints(&self) -> Vec<PathBuf> {
        let paths = self.path.read_dir().into_iter().flatten().flatten().map(|it| it.path());
        paths.filter(|path| own_extension(path) == Some("checkpoint")).collect()
    }

    /// The checkpoint file of the flow with this name.
    pub(crate) fn file(&self, flow: &str) -> PathBuf {
        self.path.join(format!("{}.checkpoint", crate::short_hash(flow.as_bytes())))
    }
}

/// Whether a file is one that an agent writes, which a wide pattern may match.
pub(crate) fn is_own(path: &Path) -> bool {
    let own = ["checkpoint", "checkpoint-new", rejects::EXTENSION, rejects::ROTATED_EXTENSION];
    own_extension(path).is_some_and(|extension| own.contains(&extension))
}

/// What follows the hash of a flow's name in the name of a file.
fn own_extension(path: &Path) -> Option<&str> {
    let (hash, extension) = path.file_name()?.to_str()?.split_once('.')?;
    (hash.len() == 16 && hash.bytes().all(|it| it.is_ascii_hexdigit())).then_some(extension)
}

/// New and changed cursors, and `None` for each file that is forgotten.
pub(crate) type Changes = Vec<(Rank, Option<Cursor>)>;

/// The flow that has last written a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) destination: String,
    pub(crate) globs: Vec<String>,
    /// When its run began, in milliseconds. All flows of a run have the same time.
    pub(crate) started: u64,
}

/// The checkpoint of one flow.
#[derive(Debug)]
pub(crate) struct State {
    /// The id of the newest batch. It is random at first, so that no two flows share an id.
    pub(crate) last: Id,
    pub(crate) cursors: BTreeMap<Rank, Cursor>,
    pub(crate) pending: Option<Batch>,
    /// The time of the first start, in milliseconds. After release 0.7.0, that of its last
    /// checkpoint.
    pub(crate) since: u64,
    /// A rotation outside the pattern is sent only if it was modified after this time. Earlier
    /// releases knew such files by that time, and not by their content.
    pub(crate) rotations_since: u64,
    /// The time of the scan that has given the cursors. It is stored as the file's modification
    /// time.
    pub(crate) scanned: u64,
    /// Present if the file is that of an earlier release: the gzip files that it has skipped.
    pub(crate) skipped_archives: Option<Vec<String>>,
    /// The second in which each of the stream's oldest known shards was created.
    shards: BTreeMap<u32, u64>,
    /// The stream was restored, and the user has not resent the files since.
    pub(crate) is_restored: bool,
    /// Releases up to 0.9.2 did not write it.
    pub(crate) owner: Option<Owner>,
    /// The bytes of the updates in the file; `None` if nothing can be appended to it.
    appended: Option<usize>,
}

#[derive(Serialize, Deserialize)]
struct Snapshot<C, B> {
    version: u32,
    last: Id,
    /// The files, oldest first.
    cursors: Vec<C>,
    pending: Option<B>,
    ranks: Option<Vec<Rank>>,
    since: Option<u64>,
    #[serde(default)]
    rotations_since: u64,
    #[serde(default)]
    shards: BTreeMap<u32, u64>,
    #[serde(default)]
    is_restored: bool,
    owner: Option<Owner>,
}

/// The content of a file, after all of its updates.
struct Replayed<C> {
    /// Without its cursors.
    snapshot: Snapshot<C, Batch>,
    cursors: BTreeMap<Rank, C>,
    /// The bytes of the updates, unless the last one is torn.
    appended: Option<usize>,
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

impl State {
    pub(crate) fn new(now: u64) -> anyhow::Result<State> {
        let mut last = Id::default();
        let read = File::open("/dev/urandom").and_then(|mut it| it.read_exact(&mut last));
        read.context("cannot read /dev/urandom")?;
        Ok(State {
            last,
            cursors: BTreeMap::new(),
            pending: None,
            since: now,
            rotations_since: 0,
            scanned: now,
            skipped_archives: None,
            shards: BTreeMap::new(),
            is_restored: false,
            owner: None,
            appended: None,
        })
    }

    pub(crate) fn load(path: &Path) -> anyhow::Result<Option<State>> {
        let name = path.display();
        let mut bytes = vec![];
        let read = File::open(path).and_then(|mut file| {
            // An agent may have been killed before it synced its last update.
            file.sync_data()?;
            file.read_to_end(&mut bytes)?;
            file.metadata()
        });
        let file = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {name}"))?,
        };

        let corrupt =
            || format!("{name} is corrupt; without it, the flow starts over and may repeat lines");
        let mut values = serde_json::Deserializer::from_slice(&bytes).into_iter();
        let Version { version } = values.next().with_context(corrupt)?.with_context(corrupt)?;
        let modified = Stamp::of(&file).modified_millis();

        match version {
            VERSION => {
                let Replayed { snapshot, cursors, appended } =
                    replay(&bytes).with_context(corrupt)?;
                Ok(Some(State { cursors, appended, ..State::around(snapshot, modified) }))
            }
            1 => {
                let Replayed { snapshot, cursors, .. } = replay(&bytes).with_context(corrupt)?;
                let mut state = State::around(snapshot, modified);
                let converted = version_1::convert(cursors, state.since);
                state.cursors = converted.cursors;
                state.skipped_archives = Some(converted.skipped_archives);
                state.rotations_since = state.scanned;
                Ok(Some(state))
            }
            _ => bail!("{name} was written by a later release of the agent"),
        }
    }

    /// All but the cursors. `modified` is the time of the file.
    fn around<C>(snapshot: Snapshot<C, Batch>, modified: u64) -> State {
        let since = snapshot.since.unwrap_or(modified);
        State {
            last: snapshot.last,
            cursors: BTreeMap::new(),
            pending: snapshot.pending,
            since,
            rotations_since: snapshot.rotations_since,
            scanned: modified.max(since),
            skipped_archives: None,
            shards: snapshot.shards,
            is_restored: snapshot.is_restored,
            owner: snapshot.owner,
            appended: None,
        }
    }

    /// Changes cursors and replaces the batch, here and in the file.
    pub(crate) fn save(
        &mut self,
        path: &Path,
        changes: Changes,
        pending: Option<Batch>,
    ) -> anyhow::Result<()> {
        let files = self.cursors.len();
        let mut update = vec![b'\n'];
        let entries = pending.iter().flat_map(|batch| &batch.entries);
        let data: usize = entries.map(|entry| entry.data.len()).sum();
        let has_room = |it: &usize| files > FEW_FILES && it + data < files * UPDATE_BYTES_PER_FILE;
        let appended = self.appended.take().filter(has_room);
        if appended.is_some() {
            serde_json::to_writer(&mut update, &(&changes, &pending))?;
        }
        self.apply(changes, pending);
        let append = |mut file: File| file.write_all(&update).and_then(|()| file.sync_data());
        match appended {
            Some(bytes) if File::options().append(true).open(path).and_then(append).is_ok() => {
                self.appended = Some(bytes + update.len());
                self.date(path);
                Ok(())
            }
            // A snapshot also repairs a failed update, or else reports the cause.
            _ => self.compact(path),
        }
    }

    /// Notes the shard of a stored record for the next save, and returns whether it contradicts the
    /// known ones.
    pub(crate) fn shows_restore(&mut self, number: SequenceNumber) -> bool {
        let shard = number.shard.0.0;
        let created = number.creation_second;
        let is_restored = self.shards.get(&shard).is_some_and(|it| *it != created)
            || self.shards.keys().any(|it| it / SHARDS_PER_ERA != shard / SHARDS_PER_ERA);
        if is_restored {
            self.shards = BTreeMap::new();
            self.is_restored = true;
        }
        if self.shards.len() < SHARDS_MAX && self.shards.insert(shard, created).is_none() {
            self.appended = None;
        }
        is_restored
    }

    /// Names the flow that writes the checkpoint, from the next save on.
    pub(crate) fn set_owner(&mut self, owner: Owner) {
        self.owner = Some(owner);
        self.appended = None;
    }

    /// Takes over the times and the view of the stream from the checkpoint of an earlier flow.
    pub(crate) fn succeed(&mut self, earlier: &State) {
        self.since = self.since.min(earlier.since);
        self.rotations_since = self.rotations_since.max(earlier.rotations_since);
        self.scanned = self.scanned.min(earlier.scanned);
        self.shards.clone_from(&earlier.shards);
        self.is_restored = earlier.is_restored;
    }

    /// Accepts the stream as it is now, from the next save on.
    pub(crate) fn forget_restore(&mut self) {
        self.shards = BTreeMap::new();
        self.is_restored = false;
        self.appended = None;
    }

    /// Replaces the file by a snapshot, unless it is one.
    pub(crate) fn compact(&mut self, path: &Path) -> anyhow::Result<()> {
        if self.appended == Some(0) {
            return Ok(());
        }
        let content = serde_json::to_vec(&Snapshot {
            version: VERSION,
            last: self.last,
            cursors: self.cursors.values().collect(),
            pending: self.pending.as_ref(),
            ranks: Some(self.cursors.keys().copied().collect()),
            since: Some(self.since),
            rotations_since: self.rotations_since,
            shards: self.shards.clone(),
            is_restored: self.is_restored,
            owner: self.owner.clone(),
        })?;
        let draft = path.with_extension("checkpoint-new");
        durable::write_via(&draft, path, &content, 0o600, |from, to| fs::rename(from, to))
            .with_context(|| format!("cannot write the checkpoint {}", path.display()))?;
        self.appended = Some(0);
        self.date(path);
        Ok(())
    }

    /// If this fails, the time of writing stands in for that of the scan, which was shortly
    /// before.
    fn date(&self, path: &Path) {
        let time = UNIX_EPOCH + Duration::from_millis(self.scanned);
        let _ = File::open(path).and_then(|file| file.set_modified(time));
    }

    fn apply(&mut self, changes: Changes, pending: Option<Batch>) {
        change(&mut self.cursors, changes);
        self.last = pending.as_ref().map_or(self.last, |batch| batch.id);
        self.pending = pending;
    }
}

/// `None` if the file is corrupt.
fn replay<C: DeserializeOwned>(bytes: &[u8]) -> Option<Replayed<C>> {
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
    let mut snapshot: Snapshot<C, Batch> = values.next()?.ok()?;
    let mut rest = &bytes[values.byte_offset()..];
    let mut appended = Some(rest.len());

    let ranks =
        snapshot.ranks.take().unwrap_or_else(|| (0..).take(snapshot.cursors.len()).collect());
    let mut cursors = ranks.into_iter().zip(std::mem::take(&mut snapshot.cursors)).collect();

    while !rest.is_empty() {
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
        let Some(Ok((changes, pending))) = values.next() else {
            // A crash can tear only the last update, whose batch was not sent.
            if rest[1..].contains(&b'\n') {
                return None;
            }
            appended = None;
            break;
        };

        change(&mut cursors, changes);
        snapshot.pending = pending;
        snapshot.last = snapshot.pending.as_ref().map_or(snapshot.last, |batch| batch.id);
        rest = &rest[values.byte_offset()..];
    }
    Some(Replayed { snapshot, cursors, appended })
}

fn change<C>(cursors: &mut BTreeMap<Rank, C>, changes: Vec<(Rank, Option<C>)>) {
    for (rank, cursor) in changes {
        match cursor {
            Some(cursor) => cursors.insert(rank, cursor),
            None => cursors.remove(&rank),
        };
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
