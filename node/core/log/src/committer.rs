//! Group commit: one task writes the log, with one fsync for everything that waits.
//!
//! Batching comes from the sync itself: while one runs, the next batch gathers. Invariants: the
//! committer writes and syncs one block before it begins the next; it calls callbacks in the order
//! of the queue, each exactly once; after a failed write or sync it never writes again. A sync
//! also fails if the segment has lost its name (see `Writer::name`). Must not read files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;
use tristream_base::disk::LostFile;
use tristream_base::entropy::Entropy;
use tristream_base::tasks::Kind;
use tristream_base::{invariant, planted};

use super::Shared;
use super::changes::BATCH_BYTES_MAX;
use super::frame::{Frame, Head};
use super::group::Place;
use super::pool;
use super::segment::{self, HEADER_BYTES, Header, block};
use super::segment_writer::{Way, Writer};
use super::state::{Segment, Stage, Stop, Write};

/// With more bad segments, the disk fails as a whole. Ending each of them early would fill it.
pub(super) const BAD_SEGMENTS_MAX: usize = 4;

/// Owner of the segment that is being written.
pub(super) struct Committer {
    shared: Arc<Shared>,
    active: Option<Writer>,
    /// The next block's number.
    next_batch: u64,
    /// Whether a segment has shown that the file system counts links.
    counts_links: bool,
    /// The newest segment of which the durable watermark is known to name a block.
    marked_segment: Option<u64>,
}

/// What woke the committer.
enum Event {
    /// These writes were queued, and form the next block.
    Batch(Vec<Write>),
    /// The active segment must end, although it is not full.
    Seal,
    /// The log is closing, and nothing is queued.
    Close,
}

impl Drop for Committer {
    // This also runs after a panic, so every waiting caller gets an error instead of hanging.
    fn drop(&mut self) {
        self.shared.stop(Stop::Closed);
        self.shared.ended.cancel();
    }
}

impl super::Log {
    /// How long the current write has been running, or zero if there is none.
    pub fn stalled_for(&self) -> std::time::Duration {
        self.shared.writing_since.lock().map(|since| since.elapsed()).unwrap_or_default()
    }
}

impl Committer {
    pub(super) fn new(shared: Arc<Shared>, active: Option<Writer>, next_batch: u64) -> Committer {
        let counts_links = active.as_ref().is_some_and(Writer::counts_links);
        Committer { shared, active, next_batch, counts_links, marked_segment: None }
    }

    /// Commits batches until the log is closed or the node stops. Writes that were already queued
    /// are finished.
    pub(super) async fn run(mut self) {
        loop {
            // `writing_since` lets other tasks notice a disk that has stalled.
            *self.shared.writing_since.lock() = None;
            let event = self.next_event().await;
            self.note_progress();

            let result = match event {
                Event::Batch(writes) => self.commit(writes).await,
                Event::Seal => self.begin_next().await,
                Event::Close => {
                    if let Err(error) = self.close().await {
                        self.fail(&error);
                    }
                    return;
                }
            };
            if let Err(error) = result {
                self.fail(&error);
                return;
            }
        }
    }

    /// Notes that the disk is not stalled. One batch can need four syncs in a row, and a disk that
    /// completes each of them is only slow.
    fn note_progress(&self) {
        *self.shared.writing_since.lock() = Some(Instant::now());
    }

    async fn next_event(&self) -> Event {
        let stopping = self.shared.tasks.stopping();
        loop {
            {
                // Queued writes go first, so that the log finishes them before it closes.
                let mut state = self.shared.state.lock();
                let writes = state.take(BATCH_BYTES_MAX);
                if !writes.is_empty() {
                    return Event::Batch(writes);
                }

                if std::mem::take(&mut state.seal) {
                    return Event::Seal;
                }

                if stopping.is_cancelled() {
                    state.stop.get_or_insert(Stop::Closed);
                }
                if state.stop.is_some() {
                    return Event::Close;
                }
            }

            tokio::select! {
                () = self.shared.work.notified() => {}
                () = stopping.cancelled() => {}
            }
        }
    }

    /// Makes a batch durable and calls its callbacks.
    async fn commit(&mut self, writes: Vec<Write>) -> io::Result<()> {
        let frames: Vec<&Frame> =
            writes.iter().flat_map(|write| &write.frames).map(|(_, frame)| frame).collect();

        // A write without frames only waits for the earlier ones, so it needs no block.
        let written = if frames.is_empty() {
            self.begin_first().await.map(|()| Vec::new())
        } else {
            self.write(&frames).await
        };

        match written {
            Ok(places) => {
                self.acknowledge(writes, places);
                Ok(())
            }
            Err(error) => {
                self.refuse(writes, &error);
                Err(error)
            }
        }
    }

    /// Reports a durable batch: first to the index, so that a callback finds it there, and then to
    /// the callbacks.
    fn acknowledge(&self, writes: Vec<Write>, places: Vec<(Place, Head)>) {
        self.shared.durable_block.store(self.next_batch - 1, Ordering::Relaxed);
        self.publish(&writes, places);

        for write in writes {
            // Free the write's room in the queue first, because its caller may write again at once.
            drop(write.room);
            if let Some(done) = write.done {
                done.call(Ok(()));
            }
        }
    }

    /// Reports a batch whose write or sync has failed.
    fn refuse(&self, writes: Vec<Write>, error: &io::Error) {
        // Stop the log before calling the callbacks, so that a caller cannot queue a write after it
        // learns of the failure.
        self.shared.state.lock().stop = Some(Stop::Failed(error.to_string()));

        for done in writes.into_iter().filter_map(|write| write.done) {
            done.call(Err(self.shared.stopped()));
        }
    }

    /// Writes `frames` as one block, and syncs it. Returns where each frame is.
    async fn write(&mut self, frames: &[&Frame]) -> io::Result<Vec<(Place, Head)>> {
        // Choose the segment.
        let block_bytes = block::block_bytes(frames.iter().copied());
        if let Some(active) = &self.active
            && !self.fits(active, block_bytes, frames.len())
        {
            self.seal();
        }
        let mut active = match self.active.take() {
            Some(active) => active,
            None => self.begin_segment(block_bytes).await?,
        };

        // The block states that the previous one is durable, which is the proof that recovery uses.
        let began = Instant::now();
        let batch = self.next_batch;
        let durable_upto = batch - 1;
        let mut block = active.encode(batch, durable_upto, frames);

        // Zeros after the block make the next syncs cheaper (see `segment_writer`), except under
        // bulk load.
        let zeros = if self.shared.pool.is_bulk() {
            0
        } else {
            active.zeros_behind(block.len, self.shared.config.segment_bytes)
        };
        block.parts.extend(pool::zeros(zeros));

        // The watermark skips the empty block that `close` writes, because recovery discards that
        // block.
        let note = match &self.shared.marker {
            Some(marker) if !frames.is_empty() => Some(marker.note(batch)),
            _ => None,
        };
        let is_noted = note.is_some();
        let way = Way::Synced { is_direct: self.shared.config.direct_writes, note };
        active.write(block.parts, block.len, block.crc, way).await?;
        if is_noted {
            self.mark_segment(active.header.sequence).await?;
        }

        // The block is durable.
        self.shared.metrics.observe_fsync(block.len as usize, began.elapsed());
        self.shared.metrics.observe_zero_fill(zeros);
        self.shared.metrics.observe_log_padding(block.padding);
        self.shared.pool.wrote(block.len);
        self.next_batch += 1;

        // Let the pool prepare the next file while the second half of this one fills.
        let block_offset = active.len - block.len;
        let half = self.shared.config.segment_bytes / 2;
        let has_crossed_half = block_offset < half && half <= active.len;
        if has_crossed_half {
            self.shared.pool.prepare();
        }

        let segment = active.header.sequence;
        if let Some(account) = self.shared.state.lock().segments.get_mut(&segment) {
            invariant!(account.stage == Stage::Active, "segment {segment} grew after its end");
            account.len = active.len;
            account.last_batch = batch;
        }
        self.active = Some(active);

        let heads = block.heads.into_iter();
        Ok(heads.map(|(at, head)| (Place { segment, offset: block_offset + at }, head)).collect())
    }

    /// Syncs the watermark after the first block that it names in a segment, and before that block
    /// is acknowledged. Nothing else need show that the newest segment has existed: its predecessor
    /// may have no footer yet, or compaction may have replaced it.
    async fn mark_segment(&mut self, segment: u64) -> io::Result<()> {
        let Some(marker) = &self.shared.marker else { return Ok(()) };
        if self.marked_segment == Some(segment) || planted!(SegmentUnmarked) {
            return Ok(());
        }

        self.note_progress();
        marker.sync().await?;
        self.marked_segment = Some(segment);
        Ok(())
    }

    /// Whether the segment has room for this block and a footer. An empty segment accepts a block
    /// of any size, and a bad one accepts none.
    fn fits(&self, active: &Writer, block_bytes: u64, frames: usize) -> bool {
        let state = self.shared.state.lock();
        let is_bad = state.bad_segments.contains(&active.header.sequence);
        if is_bad && state.bad_segments.len() <= BAD_SEGMENTS_MAX {
            return false;
        }

        let account = state.segments.get(&active.header.sequence);
        let footer = account.map_or(0, |account| account.footer_bytes_about(frames));

        let has_room = active.len + block_bytes + footer <= self.shared.config.segment_bytes;
        let is_empty = active.len == HEADER_BYTES;
        has_room || is_empty
    }

    /// Creates a durable segment that has room for a block of `block_bytes`.
    async fn begin_segment(&mut self, block_bytes: u64) -> io::Result<Writer> {
        let follows = self.next_batch - 1;
        let header = Header {
            salt: salt(&*self.shared.entropy),
            sequence: self.shared.state.lock().take_sequence(),
            log: self.shared.log,
            follows,
            whole_upto: follows,
            rewritten: false,
        };

        // Sync the header before the file gets its name, so that every segment has a whole header.
        let taken = self.shared.pool.take(HEADER_BYTES + block_bytes)?;
        let dir = &self.shared.config.dir;
        let mut writer = Writer::begin(taken.file, header).await?;
        writer.file.sync().await?;
        self.note_progress();
        let file = writer.name(&*self.shared.disk, dir, &taken.path).await?;
        self.note_progress();

        // The pool keeps its files open, so the name may have gone to a copy of this one.
        if self.counts_links && writer.links == Some(0) {
            return Err(LostFile::at(&segment::path(dir, header.sequence)).into());
        }
        self.counts_links |= writer.counts_links();

        let account = Segment { file, ..Segment::new(header) };
        self.shared.state.lock().segments.insert(header.sequence, account);
        self.shared.footer_writer.notify_one();
        Ok(writer)
    }

    /// Begins a segment if the log has none.
    async fn begin_first(&mut self) -> io::Result<()> {
        if self.shared.state.lock().segments.is_empty() {
            self.active = Some(self.begin_segment(0).await?);
        }
        Ok(())
    }

    /// Ends the segment and begins the next one, so that compaction can free the space of this one.
    async fn begin_next(&mut self) -> io::Result<()> {
        let has_empty_segment =
            self.active.as_ref().is_some_and(|active| active.len <= HEADER_BYTES);
        if !has_empty_segment {
            self.seal();
            self.active = Some(self.begin_segment(0).await?);
        }
        Ok(())
    }

    /// Ends the segment: the next block begins a new one.
    fn seal(&mut self) {
        if let Some(active) = self.active.take()
            && let Some(account) =
                self.shared.state.lock().segments.get_mut(&active.header.sequence)
        {
            account.stage = Stage::Full;
        }
        self.shared.footer_writer.notify_one();
    }

    /// Records in the index where the durable frames are.
    fn publish(&self, writes: &[Write], places: Vec<(Place, Head)>) {
        let frames: usize = writes.iter().map(|write| write.frames.len()).sum();
        assert_eq!(places.len(), frames, "every frame that is acknowledged was written");

        let mut state = self.shared.state.lock();
        let mut places = places.into_iter();
        for write in writes {
            for (ticket, _) in &write.frames {
                if let Some((place, head)) = places.next() {
                    state.publish(*ticket, &head, place);
                }
            }
            state.count_dead(&write.dying);
        }
        state.trim_hot_cache(self.shared.config.tail_bytes);
        let (segments, bytes) = state.size();
        let queued = state.queued_bytes;
        drop(state);

        self.shared.metrics.set_log_size(segments, bytes);
        self.shared.metrics.set_queue_depth("log_bytes", queued);

        let has_made_frames_dead = writes.iter().any(|write| !write.dying.0.is_empty());
        if has_made_frames_dead {
            self.shared.compaction.notify_one();
        }
    }

    /// Writes the committed ids that are still unsaved, and then an empty block, which proves to
    /// recovery that the previous block was durable.
    async fn close(&mut self) -> io::Result<()> {
        let noted = self.shared.state.lock().take_noted();
        if let Some(noted) = noted {
            self.commit(vec![noted]).await?;
        }
        if self.active.is_some() {
            self.write(&[]).await?;
        }
        if let Some(marker) = &self.shared.marker {
            marker.sync_or_warn().await;
        }
        Ok(())
    }

    /// Stops the log for good, and makes the node fail.
    fn fail(&self, error: &io::Error) {
        self.shared.metrics.observe_fsync_failure();
        self.shared.stop(Stop::Failed(error.to_string()));
        self.shared.tasks.failed(Kind::Committer, error);
    }
}

/// A random salt.
pub(super) fn salt(entropy: &dyn Entropy) -> u32 {
    entropy.u64() as u32
}
