//! Truncates, zeroes or deletes one file in the data directory of a stopped node.
//!
//! Invariant: after a power loss, damage to the segment that is being written either takes the
//! whole file, or includes a block that the watermark still names. A node cannot notice the loss of
//! later blocks alone. Must not know what an operator does about it.

use std::path::{Path, PathBuf};

use futures::FutureExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use tristream_base::disk::{Disk, Open, SimulatedDisk};
use tristream_base::{identity, witness};
use tristream_operations::securing;

use super::blocks;
use super::fault::{Event, Fault, Milestone, back_after};
use super::place::{DATA_DIR, LOG_DIR, WATERMARK, identity_on};

const SECTOR: usize = 512;

/// The kinds of files in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    /// The segment with the highest number: the one that is being written, or one that compaction
    /// has written since.
    NewestSegment,
    /// Any other segment.
    SealedSegment,
    /// A file that waits to become a segment.
    SpareSegment,
    /// `identity.toml`.
    Identity,
    /// `marks`.
    Marks,
    /// `ages`.
    Ages,
    /// `security.toml`.
    Security,
    /// `watermark`.
    Watermark,
}

/// What happens to a file. Each number is a place in its content, in thousandths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    /// It ends there.
    Truncate(usize),
    /// Everything from there on is zero.
    ZeroFrom(usize),
    /// 512 bytes from there on are zero.
    ZeroSector(usize),
    /// It is gone.
    Delete,
}

impl FileKind {
    pub(super) fn holds_entries(self) -> bool {
        matches!(self, FileKind::NewestSegment | FileKind::SealedSegment)
    }

    /// Whether damage to it explains why a node does not start.
    pub(super) fn explains(self, reason: &str) -> bool {
        let says = |any: &[&str]| any.iter().any(|words| reason.contains(words));
        match self {
            FileKind::NewestSegment | FileKind::SealedSegment => {
                says(&["is stale", "opening the log", "is missing"]) && says(&["--rejoin"])
            }
            FileKind::Identity => says(&["identity", "directory is empty", "founding document"]),
            FileKind::Watermark => says(&["watermark is damaged"]),
            FileKind::Security => says(&[securing::FILE]),
            _ => false,
        }
    }

    fn find(self, disk: &SimulatedDisk, random: &mut SmallRng) -> Option<PathBuf> {
        let data = Path::new(DATA_DIR);
        let log = Path::new(LOG_DIR);
        let (segments, spares): (Vec<_>, Vec<_>) =
            disk.list(log).ok()?.into_iter().partition(|name| name.ends_with(".seg"));
        Some(match self {
            FileKind::NewestSegment => log.join(segments.last()?),
            FileKind::SealedSegment => log.join(segments.split_last()?.1.choose(random)?),
            FileKind::SpareSegment => log.join(spares.choose(random)?),
            FileKind::Identity => data.join(identity::FILE),
            FileKind::Marks => data.join(witness::FILE),
            FileKind::Ages => data.join("ages"),
            FileKind::Security => data.join(securing::FILE),
            FileKind::Watermark => WATERMARK.into(),
        })
    }
}

/// A copy of `disk` with the damage. `None` if it has no such file.
pub(super) fn damaged_copy(
    disk: &SimulatedDisk,
    (kind, harm): (FileKind, Harm),
    has_lost_power: bool,
    random: &mut SmallRng,
) -> Option<SimulatedDisk> {
    let disk = disk.snapshot();
    let path = kind.find(&disk, random)?;
    let mut bytes = disk.synced(&path).ok()?;
    let is_being_written = kind.holds_entries() && being_written(&disk)? == path;
    let content = match kind {
        _ if harm == Harm::Delete => bytes.len(),
        _ if is_being_written && has_lost_power => last_block(&path, &bytes, marked(&disk)?)?,
        _ if is_being_written => last_block(&path, &bytes, u64::MAX)? + blocks::ALIGN,
        _ => bytes.len(),
    };
    let at = |permille: usize| content * permille.min(1000) / 1000;
    match harm {
        Harm::Truncate(from) => bytes.truncate(at(from)),
        Harm::ZeroFrom(from) => bytes.get_mut(at(from)..)?.fill(0),
        Harm::ZeroSector(from) => bytes.get_mut(at(from)..content.min(at(from) + SECTOR))?.fill(0),
        Harm::Delete => {}
    }
    tracing::info!(?path, ?harm, content, "damaging a file");
    disk.remove(&path).ok()?;
    if harm != Harm::Delete {
        disk.open(&path, Open::New).ok()?.write_at(0, vec![bytes.into()]).now_or_never()?.ok()?;
    }
    Some(disk.snapshot())
}

/// The newest segment that compaction has not written.
fn being_written(disk: &SimulatedDisk) -> Option<PathBuf> {
    let log = Path::new(LOG_DIR);
    let names = disk.list(log).ok()?.into_iter().filter(|name| name.ends_with(".seg"));
    let is_written = |path: &PathBuf| disk.synced(path).is_ok_and(|it| !blocks::is_rewritten(&it));
    names.map(|name| log.join(name)).rfind(is_written)
}

/// The newest block that an intact slot of the watermark names.
fn marked(disk: &SimulatedDisk) -> Option<u64> {
    let salt = crc32c::crc32c(identity_on(disk)?.nonce.as_bytes());
    let block = |slot: &[u8]| {
        let is_intact = blocks::u32_at(slot, 16)? == crc32c::crc32c_append(salt, &slot[..16]);
        if is_intact { blocks::u64_at(slot, 8) } else { None }
    };
    disk.synced(Path::new(WATERMARK)).ok()?.chunks(SECTOR).filter_map(block).max()
}

/// Where the segment's last block with a number up to `most` begins.
fn last_block(path: &Path, bytes: &[u8], most: u64) -> Option<usize> {
    let segment: u64 = path.file_stem()?.to_str()?.parse().ok()?;
    let mut last = None;
    let mut at = blocks::ALIGN;
    while let Some(block) = blocks::block(bytes, at)
        && block.segment == segment
        && block.number <= most
    {
        last = Some(at);
        at = block.end;
    }
    last
}

/// Damages a file in one of three seeds that replace no disk. In half of them a second node is
/// behind, and the third is down while these two start.
pub(super) fn add_to(events: &mut Vec<Event>, seed: u64, span_ms: u64) {
    use FileKind::*;
    let random = &mut SmallRng::seed_from_u64(seed ^ 0xda3a);
    let replaces = |it: &Event| matches!(it.fault, Fault::LostDisk { .. } | Fault::OldDisk { .. });
    if !random.random_ratio(1, 3) || events.iter().any(replaces) {
        return;
    }

    events.retain(|event| !matches!(event.fault, Fault::Rot { .. }));
    let file = match random.random_range(0..14) {
        // Only these seeds have a secret.
        0..=2 if seed.is_multiple_of(3) => Security,
        0..=5 => NewestSegment,
        6 | 7 => SealedSegment,
        8 | 9 => Identity,
        other => [SpareSegment, Marks, Ages, Watermark][other - 10],
    };

    let from = if random.random_ratio(1, 5) { 0 } else { random.random_range(0..1000) };
    let harms = [Harm::Truncate(from), Harm::ZeroFrom(from), Harm::ZeroSector(from), Harm::Delete];
    let harm = harms[random.random_range(0..4)];
    let node = random.random_range(0..3);
    let at = random.random_range(span_ms * 4 / 10..=span_ms * 7 / 10);

    if random.random() {
        let step = random.random_range(1..3);
        let lag = random.random_range(at / 4..=at);
        let crash =
            |step: usize, back_after| Fault::ProcessCrash { node: (node + step) % 3, back_after };
        events.push(Event { at: at - lag, fault: crash(step, lag) });
        events.push(Event { at, fault: crash(3 - step, random.random_range(1_500..4_000)) });
    }

    let power_loss = random.random_ratio(1, 4);
    let back_after = back_after(random) / 4;
    let damage = Fault::DamagedFile { node, file, harm, power_loss, back_after };
    let faults = [damage, Fault::Wait { until: Milestone::Admitted }];
    events.extend(faults.map(|fault| Event { at, fault }));
}
