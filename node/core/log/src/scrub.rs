//! The scrubber: searches sealed segments for corruption while peers can still repair it.
//!
//! It marks damaged and unreadable entries, rewrites damaged marks from memory, and rebuilds
//! damaged footers from the blocks. It ignores damage in dead frames. Invariant: it stays within
//! its rate limit, and never prevents compaction from dropping a segment. Must not fetch from
//! peers.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::Shared;
use super::compaction;
use super::pace::Pace;
use super::scan::{Block, Next, Scanner};
use super::segment::Header;
use super::state::Stage;

/// The pause before the first pass and between passes.
const PASS_EVERY: Duration = Duration::from_secs(3600);

/// Scrubs until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    if shared.config.scrub_bytes_per_second == 0 {
        return;
    }
    loop {
        tokio::time::sleep(PASS_EVERY).await;
        pass(&shared).await;
    }
}

/// Reads all sealed segments once.
pub(super) async fn pass(shared: &Arc<Shared>) {
    let mut pace = Pace::new(shared.config.scrub_bytes_per_second);
    let sealed: Vec<u64> = {
        let state = shared.state.lock();
        let order = state.in_order().into_iter();
        let is_sealed = |sequence: &u64| {
            state
                .segments
                .get(sequence)
                .is_some_and(|known| matches!(known.stage, Stage::Sealed(_)))
        };
        order.filter(is_sealed).collect()
    };
    for sequence in sealed {
        if let Err(error) = segment(shared, sequence, &mut pace).await {
            if shared.state.lock().stop.is_some() {
                return;
            }
            tracing::warn!(segment = sequence, %error, "scrubbing of a log segment did not finish");
        }
    }
}

async fn segment(shared: &Arc<Shared>, sequence: u64, pace: &mut Pace) -> io::Result<()> {
    let known: Option<(Header, u64)> = {
        let state = shared.state.lock();
        state.segments.get(&sequence).map(|known| (known.header, known.len))
    };
    let Some((header, len)) = known else { return Ok(()) };
    let Some(file) = shared.file(sequence)? else { return Ok(()) };

    // Check the footer first, because it is needed to locate the entries.
    shared.repair_footer(sequence).await?;

    let mut scanner = Scanner::new(file, header, len);
    while scanner.at < len {
        let before = scanner.at;
        let next = match scanner.next().await {
            Ok(next) => next,
            Err(error) => {
                // The disk cannot read this part of the file. Read each entry separately to find
                // out which ones are lost.
                shared.check_entries(sequence, 0, u64::MAX).await?;
                relocate_marks(shared, sequence).await?;
                return Err(error);
            }
        };

        match next {
            Next::Block(block) => check(shared, sequence, &block).await?,
            Next::Nothing | Next::Torn => {
                let behind = scanner.skip_damage().await?;
                let end = if behind { scanner.at } else { len };
                shared.check_entries(sequence, before, end).await?;
                relocate_marks(shared, sequence).await?;
            }
        }

        let bytes = scanner.at.min(len) - before;
        shared.metrics.observe_scrubbed(bytes);
        pace.spend(bytes).await;
    }
    Ok(())
}

/// Marks the damaged entries of a block as faulty, and writes its damaged marks again.
async fn check(shared: &Arc<Shared>, sequence: u64, block: &Block) -> io::Result<()> {
    let mut marks = false;
    for found in block.frames.iter().filter(|found| found.payload.is_none()) {
        match found.head.entry() {
            // An ordinary read marks the entry as faulty, if the index still points to this frame.
            Some(_) => {
                let from = found.offset;
                shared.check_entries(sequence, from, from + 1).await?;
            }
            None => marks = true,
        }
    }
    if marks {
        relocate_marks(shared, sequence).await?;
    }
    Ok(())
}

/// Writes all live marks of a segment again at the log's end.
async fn relocate_marks(shared: &Arc<Shared>, sequence: u64) -> io::Result<()> {
    let tombstones = {
        let state = shared.state.lock();
        let here = |group: &super::group::Group| {
            group.tombstone.is_some_and(|place| place.segment == sequence)
        };
        state.groups.iter().filter(|(_, group)| here(group)).map(|(id, _)| *id).collect()
    };
    compaction::relocate(shared, &BTreeSet::from([sequence]), &tombstones).await?;
    Ok(())
}
