//! The torn tail: reads the newest segment, and decides whether its end is torn or damaged.
//!
//! A crash may leave the last block partly written, or *torn*. That block was never acknowledged,
//! so recovery discards it. Invariant: an unreadable block is treated as torn only if neither the
//! watermark nor the rest of the file proves that it was durable; otherwise the log refuses to
//! open. Changes nothing on disk.

use std::io;
use std::sync::Arc;

use tristream_base::disk::File;

use super::found::{Extent, note, unreadable};
use super::full;
use super::replay::Replay;
use crate::scan::{Block, Next, Scanner};
use crate::segment::{Header, damaged};
use crate::state::Segment;
use crate::watermark::Shortened;

/// The end of the log as it was found.
pub(super) struct Tail {
    /// The batches of the segment that are proven durable.
    pub(super) extent: Extent,
    /// The whole blocks after them, which may exist only in the page cache.
    pub(super) unproven: Vec<Block>,
    /// Whether a partly written block was discarded.
    pub(super) torn: bool,
}

/// Reads the newest segment, and adds the blocks that are proven durable to the index. `marked` is
/// the newest durable block according to the watermark.
pub(super) async fn read(
    file: Arc<dyn File>,
    header: &Header,
    marked: u64,
    replay: &mut Replay,
) -> io::Result<Tail> {
    let mut account = Segment::new(*header);
    let mut proven = header.follows.max(header.whole_upto);
    let mut scanner = Scanner::new(Arc::clone(&file), *header, file.len()?);

    // Read blocks for as long as there are any. Each stays in `unproven` until a later block states
    // that it was durable.
    let mut unproven: Vec<Block> = Vec::new();
    let mut last_read = header.follows;
    let has_torn_header = loop {
        let block = match scanner.next().await? {
            Next::Block(block) => block,
            Next::Nothing => break false,
            Next::Torn => break true,
        };
        last_read = block.batch;
        proven = proven.max(block.durable_upto);
        unproven.push(block);
        index_proven(&mut account, replay, &mut unproven, proven);
    };

    // The scan may have stopped at damage, with intact blocks after it. If one of those proves that
    // the unreadable block was durable, that block was acknowledged: it is corrupt, not torn.
    let proven_by_later_block = scanner.proof_behind(last_read).await?;
    proven = proven.max(proven_by_later_block.unwrap_or(0));
    if last_read < proven {
        return Err(damaged(unreadable(header.sequence, scanner.at, last_read + 1)));
    }

    // The watermark is the other proof. When comparing the log's length with it, leave out the
    // empty block that `close` writes. Recovery discards that block, and a later block reuses its
    // number.
    let was_closed = unproven.last().is_some_and(|block| block.frames.is_empty());
    let last_kept = if was_closed { last_read - 1 } else { last_read };
    Shortened::check(marked, last_kept)?;
    proven = proven.max(marked);
    index_proven(&mut account, replay, &mut unproven, proven);

    // Nothing proves the remaining blocks. Keep the whole ones, because they may have been
    // acknowledged. The first incomplete one begins the torn tail.
    let whole_count = unproven.iter().take_while(|block| block.is_whole()).count();
    let torn = has_torn_header || whole_count < unproven.len();
    unproven.truncate(whole_count);

    let extent = Extent {
        sequence: header.sequence,
        follows: header.follows,
        upto: proven,
        damaged_at: None,
        failed_read: None,
    };
    replay.segments.insert(header.sequence, full(account));
    Ok(Tail { extent, unproven, torn })
}

/// Removes the blocks up to the batch `proven` from `blocks`, and adds them to the index.
fn index_proven(account: &mut Segment, replay: &mut Replay, blocks: &mut Vec<Block>, proven: u64) {
    let proven_count = blocks.iter().take_while(|block| block.batch <= proven).count();
    for block in blocks.drain(..proven_count) {
        for found in &block.frames {
            note(&mut account.directory, &mut Default::default(), found);
            account.frames += 1;
            replay.found(account.header.sequence, found);
        }
        account.len = block.end;
        account.last_batch = block.batch;
    }
}
