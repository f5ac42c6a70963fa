//! Finds and reads the archived entries of a shard, by bisecting the headers of its objects.
//!
//! Invariant: an object that is missing or damaged fails the reads of its own entries, and no others.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};
use tristream_base::planted;
use tristream_base::tasks::Kind;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::{ArchivedShard, ArchivedSpan, LogEntry, ObjectBlock};

use crate::cache::Fetch;
use crate::object::{self, Header, damaged, index};
use crate::{Archive, Error, Result};

/// How many unreadable objects in a row a search looks past.
const UNREADABLE_MAX: u64 = 16;
const PREFETCHED_BLOCKS: usize = 4;
const LOST_REPORT_TIME: Duration = Duration::from_secs(3600);

/// The entry before which all retained records of a shard are archived.
pub fn archived_end(shard: &ArchivedShard) -> u64 {
    shard.spans.last().map_or(0, |span| span.end)
}

/// The size of a shard's objects that have not expired.
pub fn archived_bytes(shard: &ArchivedShard) -> u64 {
    shard.spans.iter().map(|span| span.bytes.saturating_sub(span.expired_bytes)).sum()
}

/// What a read does about blocks that are not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It fails at once.
    No,
    /// It waits for the one that it needs.
    Yes,
    /// It also fetches those that follow.
    AndPrefetch,
}

#[derive(Clone, Copy)]
enum Target {
    Index(u64),
    TimeMs(u64),
}

impl Target {
    fn follows(self, block: &ObjectBlock) -> bool {
        match self {
            Target::Index(index) => block.end <= index,
            Target::TimeMs(time) => block.newest_ms < time,
        }
    }

    /// Whether no earlier object can have it.
    fn is_from(self, header: &Header) -> bool {
        match self {
            Target::Index(index) => header.fields.begin <= index,
            Target::TimeMs(time) => header.fields.oldest_ms < time,
        }
    }
}

/// A block, by the number and the header of its object and its place there.
type Place = (u64, Arc<Header>, usize);

/// The objects of one shard.
pub struct Objects<'a> {
    archive: &'a Archive,
    group: GroupId,
    shard: &'a ArchivedShard,
    wait: Wait,
}

/// The last read that met a missing or damaged object.
pub(crate) struct Lost {
    at: (GroupId, u64),
    seen: Instant,
    error: Error,
}

impl Archive {
    /// The missing or damaged object that a reader has met within the last hour, unless that read has succeeded since.
    pub fn lost(&self) -> Option<(GroupId, Error)> {
        self.0
            .lost
            .lock()
            .as_ref()
            .filter(|it| it.seen.elapsed() < LOST_REPORT_TIME)
            .map(|it| (it.at.0, it.error.clone()))
    }

    /// The objects that `shard` lists.
    pub fn objects<'a>(
        &'a self,
        group: GroupId,
        shard: &'a ArchivedShard,
        wait: Wait,
    ) -> Objects<'a> {
        Objects { archive: self, group, shard, wait }
    }
}

impl Objects<'_> {
    /// The first entries at or after `from`, up to about `bytes_max`. There are none if no archived record follows.
    #[boxed]
    pub async fn read(&self, from: u64, bytes_max: usize) -> Result<Vec<LogEntry>> {
        let read = self.entries(from, bytes_max).await;
        let mut lost = self.archive.0.lost.lock();
        match &read {
            Err(error @ (Error::Missing(_) | Error::Damaged(..))) => {
                *lost = Some(Lost {
                    at: (self.group, from),
                    seen: Instant::now(),
                    error: error.clone(),
                });
            }
            _ => drop(lost.take_if(|lost| read.is_ok() && lost.at == (self.group, from))),
        }
        read
    }

    /// The entry at which readers can continue after the object of `lost`. `None` if that is not known.
    #[boxed]
    pub async fn next_after(&self, lost: &Error) -> Option<u64> {
        let (Error::Missing(lost) | Error::Damaged(lost, _)) = lost else { return None };
        let number = lost.rsplit_once('/')?.1.parse().ok()?;
        let key = |span: &ArchivedSpan, number| object::key(&span.prefix, self.group, number);
        let mut spans = self.shard.spans.iter();
        let span =
            spans.find(|it| (it.first..it.next).contains(&number) && key(it, number) == *lost)?;
        let (last, end) = (number + UNREADABLE_MAX, span.end.min(self.shard.local_from));
        for next in number + 1..span.next {
            let key = key(span, next);
            match self.arrived(&key, self.archive.cached_header(key.clone())).await {
                Err(Error::Missing(_) | Error::Damaged(..)) if next < last => {}
                header => return Some(header.ok()?.fields.begin.min(end)),
            }
        }
        Some(end)
    }

    /// Asks the store, and not the cache, for the objects of these entries. It asks for the first even if the range is empty.
    #[boxed]
    pub async fn check(&self, entries: Range<u64>) -> Result<()> {
        for span in self.shard.spans.iter().filter(|span| entries.start < span.end) {
            let Some((first, ..)) = self.locate(span, Target::Index(entries.start)).await? else {
                continue;
            };
            for number in first..span.next {
                let header =
                    self.archive.header(&object::key(&span.prefix, self.group, number)).await?;
                if header.end().min(span.end) >= entries.end {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn entries(&self, from: u64, bytes_max: usize) -> Result<Vec<LogEntry>> {
        for span in self.shard.spans.iter().filter(|span| from < span.end) {
            let Some(place) = self.locate(span, Target::Index(from)).await? else { continue };
            let fetch = self.archive.cached_block(place.1.clone(), place.2);
            if self.wait == Wait::AndPrefetch {
                self.prefetch(span.clone(), place.clone());
            }
            let (block, mut bytes) = (self.arrived(&place.1.fields.key, fetch).await?, 0);
            let fits = |entry: &&LogEntry| {
                let has_room = bytes < bytes_max.max(1);
                bytes += entry.payload.len();
                has_room && index(entry) < span.end
            };
            let rest = &block[block.partition_point(|entry| index(entry) < from)..];
            let entries = Vec::from_iter(rest.iter().take_while(fits).cloned());
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        Ok(Vec::new())
    }

    /// The first entry that arrived at or after a time, in the spans that reach beyond the entry `kept_from`.
    #[boxed]
    pub async fn find(&self, time_ms: u64, kept_from: u64) -> Result<Option<u64>> {
        // Newest first, so that a lost span does not hide later ones.
        let (target, mut first) = (Target::TimeMs(time_ms), None);
        let spans = self.shard.spans.iter().rev();
        for span in spans.filter(|span| kept_from < span.end && span.first < span.next) {
            let Some((_, header, at)) = self.locate(span, target).await? else { break };
            let block = self
                .arrived(&header.fields.key, self.archive.cached_block(header.clone(), at))
                .await?;
            let found = block.iter().find(|entry| entry.stamp_ms >= time_ms).map(index);
            first = found.filter(|found| *found < span.end).or(first);
            if target.is_from(&header) || header.fields.bytes_before > 0 {
                break;
            }
        }
        Ok(first)
    }

    /// The shard without the objects that end before the entry `kept_from`.
    #[boxed]
    pub async fn without_expired(&self, kept_from: u64) -> Result<ArchivedShard> {
        // An interrupted upload may still add an object that has expired.
        let kept_from = kept_from.min(archived_end(self.shard));
        let mut shard = ArchivedShard { kept_from, ..self.shard.clone() };
        // The newest span stays, because its numbers continue.
        let expired = shard.spans.partition_point(|span| span.end <= kept_from);
        shard.spans.drain(..expired.min(shard.spans.len().saturating_sub(1)));
        if let Some(span) = shard.spans.first_mut() {
            let kept = match kept_from < span.end {
                true => self.locate(span, Target::Index(kept_from)).await?,
                false => None,
            };
            let kept = kept.map(|(number, header, _)| (number, header.fields.bytes_before));
            (span.first, span.expired_bytes) = kept.unwrap_or((span.next, span.bytes));
        }
        Ok(shard)
    }

    /// The first block of a span that `target` does not follow.
    async fn locate(&self, span: &ArchivedSpan, target: Target) -> Result<Option<Place>> {
        let key = |number| object::key(&span.prefix, self.group, number);
        let (mut low, mut high, mut found) = (span.first, span.next, Ok(None));
        'search: while low < high {
            let (middle, mut unreadable) = (roundest(low, high), None);
            for number in middle..high.min(middle + UNREADABLE_MAX) {
                let header =
                    match self.arrived(&key(number), self.archive.cached_header(key(number))).await
                    {
                        Err(Error::Missing(_)) if planted!(SkipMissingObject) => continue,
                        Err(error @ (Error::Missing(_) | Error::Damaged(..))) => {
                            unreadable.get_or_insert(error);
                            continue;
                        }
                        header => header?,
                    };
                let at = header.fields.blocks.partition_point(|block| target.follows(block));
                if number + 1 == span.next && header.end() < span.end {
                    return Err(damaged(&key(number), "it ends too early"));
                } else if at == header.blocks() {
                    low = number + 1;
                    continue 'search;
                } else if target.is_from(&header) {
                    return Ok(Some((number, header, at)));
                }
                found = Ok(Some((number, header, at)));
                break;
            }
            (high, found) = (middle, unreadable.map_or(found, Err));
        }
        found
    }

    async fn arrived<T>(&self, key: &str, fetch: Fetch<T>) -> Result<Arc<T>> {
        if let Some(result) = fetch.clone().now_or_never() {
            return result;
        }
        let late = || Error::Unavailable(format!("{key} has not arrived yet; try again"));
        let readers = &self.archive.0.readers;
        let _waiting =
            readers.try_acquire().ok().filter(|_| self.wait != Wait::No).ok_or_else(late)?;
        timeout(self.archive.settings().patience(), fetch).await.map_err(|_| late())?
    }

    fn prefetch(&self, span: ArchivedSpan, (mut number, mut header, mut at): Place) {
        let (archive, group) = (self.archive.clone(), self.group);
        let ahead = async move {
            for _ in (0..PREFETCHED_BLOCKS).take_while(|_| archive.0.cache.may_prefetch()) {
                at += 1;
                if at == header.blocks() {
                    (number, at) = (Some(number + 1).filter(|next| *next < span.next)?, 0);
                    header = archive
                        .cached_header(object::key(&span.prefix, group, number))
                        .await
                        .ok()?;
                }
                drop(archive.cached_block(header.clone(), at));
            }
            Some(())
        };
        self.archive.0.tasks.spawn(Kind::Helper, ahead.map(drop));
    }
}

/// The number in `low..high` with the most trailing zeros. Unlike the middle, it rarely changes when objects are added or
/// expire, so its header stays in the cache.
fn roundest(low: u64, high: u64) -> u64 {
    let bits = (low ^ (high - 1)).checked_ilog2().unwrap_or(0);
    (high - 1) >> bits << bits
}
