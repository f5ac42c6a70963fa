//! Recovery: opens the log, from its files back to the index in memory.
//!
//! ```text
//!  survey (changes nothing)   read the headers, skip replaced and dropped segments, read the
//!                             footers of the others in order and the blocks of the newest one,
//!                             check that nothing is missing
//!  recover (writes)           write the unproven tail again, write lost footers again, remove
//!                             leftovers
//! ```
//!
//! Invariants:
//! - Recovery drops only bytes that were never acknowledged (a torn tail, see `recovery/tail.rs`).
//! - A damaged payload whose head is intact makes that entry faulty. If damage leaves it unknown
//!   what was lost, the log refuses to open, and nothing is changed.
//! - A block is *proven* durable by a later block that was written after its sync, by the header of
//!   a later segment, by the watermark, or because it was synced before its file got its name.
//!   After a kill or a failed sync, an unproven block may exist only in the page cache, and a
//!   second sync might return `Ok` without writing it. So recovery copies unproven blocks into a
//!   new segment, and syncs that segment before callers can see their content.

mod found;
pub(super) mod names;
mod rebuild;
mod replay;
mod tail;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tristream_base::disk::Disk;
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::planted;

use super::committer::salt;
use super::dropped_batches::DroppedBatches;
use super::frame::Frame;
use super::group::{Kept, Place};
use super::open_files::Files;
use super::pool::Pool;
use super::scan::Block;
use super::segment::{self, HEADER_BYTES, Header, footer};
use super::segment_writer::{self, Way, Writer};
use super::state::{Segment, Stage, State};
use super::watermark::{Shortened, Watermark};
use replay::Replay;

/// What `survey` found on disk.
pub(super) struct Survey {
    files: Files,
    /// The id of the log, or `None` if it has no segment yet.
    log: Option<u64>,
    last_sequence: u64,
    replay: Replay,
    /// Footers to write again, because they were damaged, unreadable or never written.
    lost: Vec<(u64, footer::Encoded)>,
    /// The segments whose footers were unreadable.
    bad_segments: BTreeSet<u64>,
    /// Segments that `recover` must remove, because a rewritten segment replaces them or they were
    /// dropped.
    replaced: Vec<u64>,
    /// The numbers of dropped segments whose names still exist, although the pool has reused their
    /// files.
    used_again: Vec<u64>,
    /// The list of dropped batches that the previous call of `read` found.
    dropped_batches: DroppedBatches,
    /// The names of the `.seg.tmp` files that an interrupted compaction left behind.
    unfinished: Vec<String>,
    /// Blocks at the end of the newest segment that may exist only in the page cache.
    unproven: Vec<Block>,
    /// The newest batch that is proven durable.
    proven: u64,
    /// The newest batch that the watermark names.
    marked: u64,
    torn: bool,
}

/// The log as it is in memory.
pub(super) struct Recovered {
    pub(super) log: u64,
    pub(super) files: Files,
    pub(super) state: State,
    /// The segment with the blocks that were written again; the committer continues it.
    pub(super) active: Option<Writer>,
    pub(super) next_batch: u64,
}

/// Reads the log in `dir`, and checks that nothing is missing.
pub(super) async fn survey(
    dir: &Path,
    disk: &Arc<dyn Disk>,
    watermark: Option<&Watermark>,
) -> io::Result<Survey> {
    disk.create_dir_all(dir)?;
    let names = disk.list(dir)?;
    let files = Files::new(Arc::clone(disk), dir.to_owned());
    let (all, used_again) = found::headers(&files, &names).await?;
    let log = found::same_log(&all)?;

    let mark = match watermark {
        Some(watermark) => watermark.read(&**disk, log.is_some()).await?,
        None => None,
    };
    // If the watermark belongs to another log, all the blocks that it counted are missing.
    if let Some(mark) = mark
        && Some(mark.log) != log
    {
        Shortened::check(mark.block, 0)?;
    }

    let last_sequence = all.last().map_or(0, |header| header.sequence);
    let (mut found, replaced) = found::split_replaced(all);
    let mut survey = Survey {
        files,
        log,
        last_sequence,
        replay: Replay::default(),
        lost: Vec::new(),
        bad_segments: BTreeSet::new(),
        replaced,
        used_again,
        dropped_batches: DroppedBatches::default(),
        unfinished: names.into_iter().filter(|name| name.ends_with(".seg.tmp")).collect(),
        unproven: Vec::new(),
        proven: 0,
        marked: mark.map_or(0, |mark| mark.block),
        torn: false,
    };

    // Each repeated reading excludes a dropped segment or finds a newer list of dropped batches, so
    // few are needed.
    let mut readings_left = 8 + 2 * found.len();
    while let Some(again) = survey.read(&found).await? {
        if readings_left == 0 {
            return Err(segment::damaged("its lists of dropped batches contradict each other"));
        }
        readings_left -= 1;

        // Dropped segments must not affect the index, so read the others again without them.
        found.retain(|header| !again.dropped.contains(&header.sequence));
        survey.replaced.extend(again.dropped);
        survey.dropped_batches = again.dropped_batches;
        survey.forget();
    }

    // The log must reach at least the block that the watermark names.
    Shortened::check(survey.marked, survey.proven)?;
    Ok(survey)
}

/// Why the segments must be read again.
struct Again {
    /// Dropped segments whose files still exist, for example because a failed directory sync lost
    /// their removal.
    dropped: Vec<u64>,
    /// The list of dropped batches that was found. The next reading ignores these batches,
    /// whichever segment holds them.
    dropped_batches: DroppedBatches,
}

impl Survey {
    /// Forgets everything that was read.
    fn forget(&mut self) {
        self.replay = Replay::default();
        self.proven = 0;
        self.torn = false;
        self.lost.clear();
        self.bad_segments.clear();
        self.unproven.clear();
    }

    /// Reads these segments. Returns `Some` if the list of dropped batches in them requires reading
    /// again.
    async fn read(&mut self, headers: &[Header]) -> io::Result<Option<Again>> {
        // `headers` is sorted by batch. Except for rewritten segments, that is also the order of
        // their numbers.
        let written = headers.iter().filter(|header| !header.rewritten);
        let newest = written.map(|header| header.sequence).max();

        let mut extents = Vec::with_capacity(headers.len());
        for (at, header) in headers.iter().enumerate() {
            // A segment's last batch is the one that the next segment's header `follows`. If the
            // next segment was dropped, the list of dropped batches tells where it began.
            let next = headers.get(at + 1).map(|next| next.follows);
            let bound = next.into_iter().chain(self.dropped_batches.begins(header.follows)).min();

            let extent = if Some(header.sequence) == newest {
                self.read_newest(header).await?
            } else {
                self.read_full(header, bound).await?
            };
            extents.push(extent);

            let segment = header.sequence;
            let segments = headers.len();
            tracing::debug!(segment, done = at + 1, segments, "log segment read");
        }
        self.take_in_unproven();

        // The list of dropped batches is stored in the log itself, so only now is it known whether
        // this reading included anything that was dropped.
        let dropped_batches = self.replay.dropped_batches.as_ref().map(|(value, _)| value.clone());
        let dropped_batches = dropped_batches.unwrap_or_default();
        let dropped = found::dropped_segments(&extents, &dropped_batches);
        let has_read_dropped_batches = dropped_batches != self.dropped_batches
            && found::reaches_dropped_batches(headers, &extents, &dropped_batches);
        if !dropped.is_empty() || has_read_dropped_batches {
            return Ok(Some(Again { dropped, dropped_batches }));
        }

        found::check_extents(&extents, &dropped_batches)?;
        self.replay.check(&self.files).await?;
        Ok(None)
    }

    /// Adds the unproven tail to the index, at the places that it will have in the next segment.
    fn take_in_unproven(&mut self) {
        let mut begins = HEADER_BYTES;
        for block in &self.unproven {
            for found in &block.frames {
                let offset = begins + (found.offset - block.begins);
                let moved = super::scan::Found { offset, ..found.clone() };
                self.replay.found(self.last_sequence + 1, &moved);
            }
            begins += block.end - block.begins;
        }
    }

    /// Reads a segment other than the newest, from its footer or, if it has none, from its blocks.
    async fn read_full(
        &mut self,
        header: &Header,
        bound: Option<u64>,
    ) -> io::Result<found::Extent> {
        let file = self.files.get(header.sequence)?;
        let loaded = found::load(&file, header, bound).await?;
        self.proven = self.proven.max(loaded.extent.upto);

        let mut account = Segment::new(*header);
        account.len = loaded.trailer.blocks_end;
        account.last_batch = loaded.extent.upto;
        account.sealed(&loaded.directory, loaded.trailer);

        self.replay.directory(&*file, header.sequence, &loaded.directory).await?;
        self.replay.faulty(&loaded.faulty, &loaded.directory);
        self.replay.segments.insert(header.sequence, account);
        self.lost.extend(loaded.lost.map(|encoded| (header.sequence, encoded)));
        if loaded.extent.failed_read.is_some() {
            self.bad_segments.insert(header.sequence);
        }
        Ok(loaded.extent)
    }

    /// Reads the blocks of the newest segment.
    async fn read_newest(&mut self, header: &Header) -> io::Result<found::Extent> {
        let file = self.files.get(header.sequence)?;

        // A segment gets its footer only after the next one exists, so the newest must have none.
        if let Some(trailer) = footer::Trailer::read(&*file, header).await? {
            let name = segment::name(header.sequence);
            return Err(segment::damaged(format!(
                "the segment after {name} is missing: it was there when batch {} was the last",
                trailer.last_batch
            )));
        }

        let tail = tail::read(file, header, self.marked, &mut self.replay).await?;
        self.unproven = tail.unproven;
        self.torn = tail.torn;
        self.proven = self.proven.max(tail.extent.upto);
        Ok(tail.extent)
    }

    /// Makes durable what `survey` found, and builds the log's state in memory.
    pub(super) async fn recover(
        mut self,
        dir: &Path,
        disk: &Arc<dyn Disk>,
        entropy: &dyn Entropy,
        pool: &Pool,
        metrics: &Metrics,
    ) -> io::Result<Recovered> {
        // First make the names of the segments durable, since everything else depends on them.
        names::renew(dir, &**disk).await?;
        self.remove_reused_names(dir, &**disk).await?;

        // Remove unfinished copies before writing anything, because they may have filled the disk.
        for name in &self.unfinished {
            disk.remove(&dir.join(name))?;
        }

        // Make the unproven tail durable, in a new segment that the committer then continues.
        let log = self.log.unwrap_or_else(|| entropy.u64());
        let mut next_segment = self.last_sequence + 1;
        let mut next_batch = self.proven + 1;
        let mut active = None;
        let has_unproven_frames = self.unproven.iter().any(|block| !block.frames.is_empty());
        if has_unproven_frames {
            let whole_upto = self.unproven.last().map_or(self.proven, |block| block.batch);
            let header = Header {
                salt: salt(entropy),
                sequence: next_segment,
                log,
                follows: self.proven,
                whole_upto,
                rewritten: false,
            };
            active = Some(self.write_again(dir, &**disk, pool, header).await?);
            next_segment += 1;
            next_batch = whole_upto + 1;
        }

        self.write_lost_footers(metrics).await?;

        for &sequence in &self.replaced {
            disk.remove(&dir.join(segment::name(sequence)))?;
        }
        disk.sync_dir(dir).await?;

        if self.torn {
            metrics.observe_torn_tail();
            tracing::warn!("truncated a torn tail of the log: a write that was never acknowledged");
        }

        let mut state = self.replay.finish()?;
        state.next_segment = next_segment;
        state.bad_segments = self.bad_segments;
        report(&state, metrics);
        Ok(Recovered { log, files: self.files, state, active, next_batch })
    }

    /// Removes the names of dropped segments whose files the pool has reused. This must happen
    /// before a new segment is written, because the pool may hand out such a file for it.
    async fn remove_reused_names(&self, dir: &Path, disk: &dyn Disk) -> io::Result<()> {
        if self.used_again.is_empty() {
            return Ok(());
        }

        for &sequence in &self.used_again {
            disk.remove(&segment::path(dir, sequence))?;
        }
        disk.sync_dir(dir).await
    }

    async fn write_lost_footers(&self, metrics: &Metrics) -> io::Result<()> {
        for (sequence, encoded) in &self.lost {
            let file = self.files.get(*sequence)?;
            let written_bytes = segment_writer::write_footer(&*file, encoded).await?;
            metrics.observe_log_footer(written_bytes);
            file.sync().await?;

            // A write does not mend every bad sector.
            if self.bad_segments.contains(sequence) {
                self.files.keep_footer(*sequence, encoded);
                metrics.observe_footer_repaired();
                let segment = segment::name(*sequence);
                tracing::warn!(segment, "rebuilt the unreadable footer of a log segment");
            }
        }
        Ok(())
    }

    /// Copies the unproven blocks into a new segment, and syncs it. `take_in_unproven` has already
    /// pointed the index to their places in that segment.
    async fn write_again(
        &mut self,
        dir: &Path,
        disk: &dyn Disk,
        pool: &Pool,
        header: Header,
    ) -> io::Result<Writer> {
        let blocks: Vec<(u64, Vec<Frame>)> =
            self.unproven.iter().map(|block| (block.batch, frames_of(block))).collect();
        let bytes = blocks.iter().map(|(_, frames)| segment::block::block_bytes(frames.iter()));
        let taken = pool.take(HEADER_BYTES + bytes.sum::<u64>())?;
        let mut writer = Writer::begin(taken.file, header).await?;

        let mut account = Segment::new(header);
        for (batch, frames) in &blocks {
            let begins = writer.len;
            let block = writer.encode(*batch, header.follows, &frames.iter().collect::<Vec<_>>());
            for (at, head) in &block.heads {
                account.directory.note(head, begins + at);
                account.frames += 1;
            }
            writer.write(block.parts, block.len, block.crc, Way::Unsynced).await?;
        }

        // Sync before the file gets its name, because the name proves that its blocks are durable.
        if !planted!(UnprovenTailDurable) {
            writer.file.sync().await?;
        }
        account.file = writer.name(disk, dir, &taken.path).await?;

        account.len = writer.len;
        account.last_batch = header.whole_upto;
        self.replay.segments.insert(header.sequence, account);
        Ok(writer)
    }
}

/// The frames of a block that was read, for writing them again.
fn frames_of(block: &Block) -> Vec<Frame> {
    let frames = block.frames.iter().map(|found| Frame {
        head: found.head,
        payload: found.payload.clone().unwrap_or_default(),
    });
    frames.collect()
}

/// Reports the damaged entries and the size of a recovered log.
fn report(state: &State, metrics: &Metrics) {
    let faulty = state.faulty();
    if !faulty.is_empty() {
        tracing::warn!(count = faulty.len(), "log entries are damaged on disk");
        faulty.iter().for_each(|_| metrics.observe_faulty());
    }

    let (segments, bytes) = state.size();
    metrics.set_log_size(segments, bytes);
}

/// Converts the list of dropped batches to the type that `State` uses.
fn kept(dropped_batches: Option<(DroppedBatches, Option<Place>)>) -> Option<Kept<DroppedBatches>> {
    dropped_batches.map(|(value, place)| Kept { value, place })
}

/// Marks a segment as full, without a footer.
fn full(mut account: Segment) -> Segment {
    account.stage = Stage::Full;
    account
}
