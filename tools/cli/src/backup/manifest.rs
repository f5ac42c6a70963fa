//! The manifest of a backup, and the names of its files. An on-disk format: see
//! `docs/operating/backup.md`.
//!
//! Invariants: a data file is named after its content, so one name never has two contents; a
//! manifest that was changed or cut is refused. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_security::KeyCopy;

use super::kept::Kept;

/// Rises when a backup gains something that an older binary must not ignore, such as another kind
/// of group.
pub(super) const FORMAT: u32 = 2;
/// The format of a partial backup, which older binaries would take for a complete one.
pub(super) const FORMAT_PARTIAL: u32 = 3;
const PARTIAL_PREFIX: &str = "partial-";
const MANIFEST_PREFIX: &str = "manifest-";
/// The extension of a file that holds a checkpoint.
pub(super) const CHECKPOINT: &str = "checkpoint";
/// The extension of a file that holds consecutive entries.
pub(super) const ENTRIES: &str = "entries";

/// Everything that one backup consists of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    /// Counts the complete backups in the directory, from 1. A partial one has the number of the
    /// next complete one.
    pub(super) run: u64,
    pub(super) cluster: String,
    pub(super) begun: Timestamp,
    /// The ID of the cluster secret that a restore needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) secret_id: Option<String>,
    /// The IDs of the storage keys that a restore needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) storage_key_ids: Vec<String>,
    /// The copies of those keys that the backup holds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) storage_keys: Vec<KeyCopy>,
    /// The keys of which neither the backup nor, as far as is known, the operator has a copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing_storage_key_ids: Vec<String>,
    /// The earlier backups that stay in the directory, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) kept: Vec<Kept>,
    pub(super) metadata: DataFile,
    /// The rows of the lease tables, if the cluster has any. Format 1 lacks them.
    pub(super) tables: Option<DataFile>,
    pub(super) shards: BTreeMap<GroupId, ShardLog>,
    /// The groups that may lack acknowledged writes, each with the reason. A backup that has any is
    /// partial.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) gaps: BTreeMap<GroupId, String>,
}

/// The copy of one shard's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardLog {
    /// The stream and the shard id.
    pub(super) name: String,
    /// Whether the shard expired or was deleted during the run. It then has no files.
    pub(super) is_gone: bool,
    pub(super) checkpoint: Option<DataFile>,
    /// Consecutive. The first file may begin with entries that the checkpoint covers.
    pub(super) entries: Vec<DataFile>,
    pub(super) last: Option<LastEntry>,
    /// Indexes of entries, each with its least age in milliseconds.
    pub(super) ages: Vec<(u64, u64)>,
}

/// The newest entry that was copied, by which the next run recognizes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastEntry {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) index: u64,
    pub(super) stamp_ms: u64,
}

/// A file with a checkpoint or with entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataFile {
    pub(super) name: String,
    /// The index after the last entry that it holds or covers.
    pub(super) end: u64,
    pub(super) bytes: u64,
    pub(super) sha256: String,
}

impl DataFile {
    pub(super) fn of(group: GroupId, end: u64, extension: &str, content: &[u8]) -> DataFile {
        let sha256 = sha256(content);
        let name = format!("{group}-{end}-{}.{extension}", &sha256[..16]);
        DataFile { name, end, bytes: content.len() as u64, sha256 }
    }
}

impl ShardLog {
    pub(super) fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.checkpoint.iter().chain(&self.entries)
    }

    /// The index of the next entry to copy.
    pub(super) fn end(&self) -> u64 {
        self.files().last().map_or(0, |file| file.end)
    }

    /// Begins at a newer checkpoint, and drops the files that hold only entries which it covers.
    pub(super) fn restart_at(&mut self, checkpoint: DataFile) {
        self.entries.retain(|file| file.end > checkpoint.end);
        self.checkpoint = Some(checkpoint);
    }
}

impl Manifest {
    pub(super) fn name(&self) -> String {
        if self.is_partial() { partial_name(self.run) } else { manifest_name(self.run) }
    }

    pub(super) fn is_partial(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// The reason of each gap, by the name of its group.
    pub(super) fn named_gaps(&self) -> BTreeMap<&str, &str> {
        let name = |group: &GroupId| match self.shards.get(group) {
            Some(log) => log.name.as_str(),
            None if group.is_meta() => "metadata",
            None => "lease tables",
        };
        self.gaps.iter().map(|(group, why)| (name(group), why.as_str())).collect()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &DataFile> {
        let shards = self.shards.values().flat_map(ShardLog::files);
        std::iter::once(&self.metadata).chain(&self.tables).chain(shards)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes_beyond(None)
    }

    /// The size of the files that `previous` does not have.
    pub(super) fn bytes_beyond(&self, previous: Option<&Manifest>) -> u64 {
        let known = previous.into_iter().flat_map(Manifest::files);
        let known: BTreeSet<&str> = known.map(|file| file.name.as_str()).collect();
        self.files().filter(|file| !known.contains(&*file.name)).map(|file| file.bytes).sum()
    }

    /// One line of JSON, and one with the SHA-256 of that line, including its line break.
    pub(super) fn encode(&self) -> serde_json::Result<String> {
        let json = serde_json::to_string(self)? + "\n";
        Ok(format!("{json}{}\n", sha256(json.as_bytes())))
    }

    /// The error completes a sentence that begins with the file's name.
    pub(super) fn decode(content: &[u8]) -> Result<Manifest, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let line_end = content.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let (json, checksum) = content.split_at(line_end);
        if checksum != format!("{}\n", sha256(json)).as_bytes() {
            return Err("is damaged: its checksum is wrong".to_owned());
        }
        let invalid = |error| format!("is damaged: {error}");
        let Head { format } = serde_json::from_slice(json).map_err(invalid)?;
        if !(1..=FORMAT_PARTIAL).contains(&format) {
            return Err(format!(
                "has format {format}, but this version supports only formats up to {FORMAT_PARTIAL}: use the version that wrote it"
            ));
        }
        let manifest: Manifest = serde_json::from_slice(json).map_err(invalid)?;
        if let Some(file) = manifest.files().find(|file| !is_data_file(&file.name)) {
            return Err(format!("is damaged: {:?} is not the name of a data file", file.name));
        }
        Ok(manifest)
    }
}

pub(super) fn sha256(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

pub(super) fn manifest_name(run: u64) -> String {
    format!("{MANIFEST_PREFIX}{run:06}")
}

pub(super) fn partial_name(run: u64) -> String {
    format!("{PARTIAL_PREFIX}{}", manifest_name(run))
}

/// Whether a complete or a partial manifest has this name.
pub(super) fn is_manifest(name: &str) -> bool {
    run_of(name.strip_prefix(PARTIAL_PREFIX).unwrap_or(name)).is_some()
}

/// The run whose complete manifest has this name.
pub(super) fn run_of(name: &str) -> Option<u64> {
    let run = name.strip_prefix(MANIFEST_PREFIX)?.parse().ok()?;
    (manifest_name(run) == name).then_some(run)
}

/// Whether [`DataFile::of`] gives such names.
pub(super) fn is_data_file(name: &str) -> bool {
    let Some((stem, CHECKPOINT | ENTRIES)) = name.split_once('.') else { return false };
    let is_hex = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    stem.split('-').count() == 3 && stem.split('-').all(is_hex)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn file(end: u64, extension: &str) -> DataFile {
        DataFile::of(GroupId(7), end, extension, &end.to_le_bytes())
    }

    fn manifests() -> impl Strategy<Value = Manifest> {
        let shard = any::<(String, Vec<u64>, Vec<(u64, u64)>)>().prop_map(|(name, ends, ages)| {
            let entries = ends.iter().take(3).map(|end| file(*end, ENTRIES)).collect();
            ShardLog { name, entries, ages, ..ShardLog::default() }
        });
        let shards = prop::collection::btree_map(any::<u64>().prop_map(GroupId), shard, 0..3);
        (any::<(u64, String, u64)>(), shards).prop_map(|((run, cluster, begun), shards)| {
            let begun = Timestamp(begun);
            let metadata = file(0, CHECKPOINT);
            Manifest {
                secret_id: None,
                storage_key_ids: Vec::new(),
                storage_keys: vec![KeyCopy::of(&tristream_security::Secret::new([7; 32]))],
                missing_storage_key_ids: Vec::new(),
                kept: Default::default(),
                gaps: BTreeMap::from_iter((run % 2 == 0).then(|| (GroupId::META, cluster.clone()))),
                format: FORMAT,
                run,
                cluster,
                begun,
                tables: Some(file(1, CHECKPOINT)),
                metadata,
                shards,
            }
        })
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_manifest_round_trips_and_any_damage_is_refused(
            manifest in manifests(), at: Index, bit in 0..8u8,
        ) {
            let mut content = manifest.encode().unwrap().into_bytes();
            prop_assert_eq!(run_of(&manifest.name()), (!manifest.is_partial()).then_some(manifest.run));
            prop_assert!(is_manifest(&manifest.name()));
            prop_assert_eq!(Manifest::decode(&content), Ok(manifest));
            let at = at.index(content.len());
            prop_assert!(Manifest::decode(&content[..at]).is_err());
            content[at] ^= 1 << bit;
            prop_assert!(Manifest::decode(&content).is_err());
        }

        #[test]
        fn arbitrary_lines_with_a_correct_checksum_are_refused(line: String) {
            let content = format!("{line}\n{}\n", sha256(format!("{line}\n").as_bytes()));
            prop_assert!(Manifest::decode(content.as_bytes()).is_err());
        }
    }

    #[test]
    fn a_newer_format_and_a_path_outside_the_directory_are_refused() {
        let refusal = |manifest: &Manifest| {
            Manifest::decode(manifest.encode().unwrap().as_bytes()).unwrap_err()
        };
        let mut manifest = Manifest { format: 4, metadata: file(0, ENTRIES), ..Default::default() };
        assert!(refusal(&manifest).contains("has format 4"));
        manifest.format = FORMAT;
        for name in ["../1-2-3.entries", "/1-2-3.entries", "1-2-3.entries/x", "notes.entries"] {
            manifest.metadata.name = name.to_owned();
            assert!(refusal(&manifest).contains(name), "{name}");
        }
    }

    #[test]
    fn a_checkpoint_drops_only_the_files_that_it_covers_entirely() {
        let entries = [10, 20, 30].map(|end| file(end, ENTRIES)).into();
        let mut log = ShardLog { entries, ..ShardLog::default() };
        for (covered, ends) in [(9, &[9, 10, 20, 30][..]), (20, &[20, 30]), (45, &[45])] {
            log.restart_at(file(covered, CHECKPOINT));
            assert_eq!(log.files().map(|file| file.end).collect::<Vec<_>>(), ends);
            assert_eq!(log.end(), covered.max(30));
        }
    }
}
