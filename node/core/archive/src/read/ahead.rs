//! Fetches the blocks that a replay reads next.
//!
//! Invariant: it asks only for what the cache can keep until then. It ignores errors, which the
//! reader meets by itself.

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tristream_base::tasks::Kind;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::ArchivedSpan;

use super::Objects;
use crate::cache::{Need, Place};
use crate::{Archive, object};

const AHEAD_BYTES: usize = 4 << 20;
const AHEAD_BLOCKS: usize = 48;
/// Objects are requested together up to about this size before compression. A smaller block is not
/// worth a page.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_OBJECTS_MAX: usize = 16;

impl Objects<'_> {
    /// Begins to fetch what follows a block. At the first use of a small one, it waits a moment so
    /// that the page can span them.
    pub(super) async fn read_ahead(&self, span: &ArchivedSpan, place: &Place, is_first_use: bool) {
        let waits = is_first_use && place.1.raw_bytes(place.2) < BATCH_BYTES;
        let archive = self.archive.clone();
        let group = self.group;
        let place = place.clone();
        let mut span = span.clone();
        if place.1.fields.begin < self.shard.local_from {
            span.end = span.end.min(self.shard.local_from);
        }
        let (sender, done) = oneshot::channel();
        self.archive.0.tasks.spawn(Kind::Helper, async move {
            fetch_after(&archive, group, &span, place).await;
            let _ = sender.send(());
        });
        if waits && let Ok(_waiting) = self.archive.0.readers.try_acquire() {
            let _ = timeout(self.archive.settings().patience() / 5, done).await;
        }
    }
}

async fn fetch_after(archive: &Archive, group: GroupId, span: &ArchivedSpan, mut last: Place) {
    let cache = &archive.0.cache;
    let bytes_max = if cache.is_slow() { BATCH_BYTES } else { AHEAD_BYTES };
    let mut bytes = 0;
    let mut blocks = 0;
    let mut small = Vec::new();

    'ahead: while bytes < bytes_max
        && blocks < AHEAD_BLOCKS
        && last.1.fields.blocks[last.2].end < span.end
        && cache.may_prefetch(last.1.raw_bytes(last.2))
    {
        let places = following(archive, group, span, &last).await;
        if places.is_empty() {
            break;
        }

        for place in places {
            // A small block has usually arrived with its header, and would have to be fetched
            // again.
            let size = place.1.raw_bytes(place.2);
            let is_small = size < BATCH_BYTES;
            if !is_small && !cache.may_prefetch(size) {
                break 'ahead;
            }

            // The reader may have passed a known block by now, and would not release it again.
            let known = cache.block(group, &place, Need::No);
            let fetch =
                known.unwrap_or_else(|| archive.cached_block(group, &place, Need::UntilPassed));
            if is_small {
                small.extend(fetch.downgrade());
            }
            bytes += size;
            blocks += 1;
            last = place;
            if last.1.blocks() > 1 {
                break;
            }
        }
    }

    for fetch in small {
        if let Some(fetch) = fetch.upgrade() {
            let _ = fetch.await;
        }
    }
}

/// The next block, or the first blocks of the next objects.
async fn following(
    archive: &Archive,
    group: GroupId,
    span: &ArchivedSpan,
    (number, header, at): &Place,
) -> Vec<Place> {
    if at + 1 < header.blocks() {
        return vec![(*number, header.clone(), at + 1)];
    }
    let key = |number| object::key(&span.prefix, group, number);
    let [known, _] = archive.0.cache.around(group, header.end());
    if let Some((next, header, _)) = known.filter(|it| it.1.fields.key == key(number + 1)) {
        return vec![(next, header, 0)];
    }
    let count = (BATCH_BYTES / header.raw_bytes(0).max(1)).clamp(1, BATCH_OBJECTS_MAX);
    let numbers = (number + 1..span.next).take(count);
    let headers = numbers.clone().map(|it| archive.cached_header(key(it), header.next_head()));
    let headers = join_all(headers).await;
    numbers.zip(headers).map_while(|(number, header)| Some((number, header.ok()?, 0))).collect()
}
