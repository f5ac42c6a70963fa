//! Finds and reads the archived entries of a shard, by bisecting the headers of its objects.
//!
//! Invariant: an object that is missing or damaged fails the reads of its own entries, and no
//! others.

mod ahead;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout};
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::{ArchivedShard, ArchivedSpan, LogEntry, ObjectBlock};

use crate::cache::{Fetch, Need, Place};
use crate::object::{self, Head, Header, damaged, index};
use crate::{Archive, Error, Result};

/// How many unreadable objects in a row a search looks past.
const UNREADABLE_MAX: u64 = 16;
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
    /// It fails at once, and does not fetch them.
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

/// The objects of one shard.
pub struct Objects<'a> {
    archive: &'a Archive,
    group: GroupId,
    shard: &'a ArchivedShard,
    wait: Wait,
    is_patient: bool,
}

/// The last read that met a missing or damaged object.
pub(crate) struct Lost {
    at: (GroupId, u64),
    seen: Instant,
    error: Error,
}

impl Archive {
    /// The missing or damaged object that a reader has met within the last hour, unless that read
    /// has succeeded since.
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
        Objects { archive: self, group, shard, wait, is_patient: false }
    }
}

impl Objects<'_> {
    /// Makes reads wait for as long as their fetches take, for work that no client repeats.
    pub fn patient(self) -> Self {
        Objects { is_patient: true, ..self }
    }

    /// The first entries at or after `from`, up to about `bytes_max`. There are none if no archived
    /// record follows.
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

    /// The entry at which readers can continue after the object of `lost`. `None` if that is not
    /// known.
    #[boxed]
    pub async fn next_after(&self, lost: &Error) -> Option<u64> {
        let (Error::Missing(lost) | Error::Damaged(lost, _)) = lost else { return None };
        let number = lost.rsplit_once('/')?.1.parse().ok()?;
        let key = |span: &ArchivedSpan, number| object::key(&span.prefix, self.group, number);
        let mut spans = self.shard.spans.iter();
        let span =
            spans.find(|it| (it.first..it.next).contains(&number) && key(it, number) == *lost)?;
        let last = number + UNREADABLE_MAX;
        let end = span.end.min(self.shard.local_from);
        for next in number + 1..span.next {
            match self.header(key(span, next), Head::Nothing).await {
                Err(Error::Missing(_) | Error::Damaged(..)) if next < last => {}
                header => return Some(header.ok()?.fields.begin.min(end)),
            }
        }
        Some(end)
    }

    /// Asks the store, and not the cache, for the objects of these entries. It asks for the first
    /// even if the range is empty.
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
            let block = self.block(span, &place).await?;
            let mut bytes = 0;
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

    /// The first entry that arrived at or after a time, in the spans that reach beyond the entry
    /// `kept_from`.
    #[boxed]
    pub async fn find(&self, time_ms: u64, kept_from: u64) -> Result<Option<u64>> {
        // Newest first, so that a lost span does not hide later ones.
        let target = Target::TimeMs(time_ms);
        let mut first = None;
        let spans = self.shard.spans.iter().rev();
        for span in spans.filter(|span| kept_from < span.end && span.first < span.next) {
            let Some(place) = self.locate(span, target).await? else { break };
            let block = self.block(span, &place).await?;
            let header = place.1;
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
            let kept = if kept_from < span.end {
                self.locate(span, Target::Index(kept_from)).await?
            } else {
                None
            };
            let kept = kept.map(|(number, header, _)| (number, header.fields.bytes_before));
            (span.first, span.expired_bytes) = kept.unwrap_or((span.next, span.bytes));
        }
        Ok(shard)
    }

    /// The first block of a span that `target` does not follow.
    async fn locate(&self, span: &ArchivedSpan, target: Target) -> Result<Option<Place>> {
        let key = |number| object::key(&span.prefix, self.group, number);
        let mut low = span.first;
        let mut high = span.next;
        let mut found = Ok(None);

        // A reader usually continues in or after a block that it has used, which saves the
        // bisection.
        let near = match target {
            Target::Index(index) => self.archive.0.cache.around(self.group, index),
            Target::TimeMs(_) => [None, None],
        };
        let near = || near.iter().flatten().filter(|it| it.1.fields.key == key(it.0));
        let ended = near().find(|it| matches!(target, Target::Index(at) if at == it.1.end()));
        let head = ended.map_or(Head::IfWhole, |it| it.1.next_head());
        let guesses = Vec::from_iter(near().map(|it| it.0).chain(ended.map(|it| it.0 + 1)));

        'search: while low < high {
            let guess = guesses.iter().copied().find(|it| (low..high).contains(it));
            let middle = guess.unwrap_or_else(|| roundest(low, high));

            let mut unreadable = None;
            for number in middle..high.min(middle + UNREADABLE_MAX) {
                let known = near().find(|it| it.0 == number).map(|it| it.1.clone());
                let header = match known {
                    Some(header) => Ok(header),
                    None => self.header(key(number), head).await,
                };
                let header = match header {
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

            high = middle;
            found = unreadable.map_or(found, Err);
        }
        found
    }

    async fn header(&self, key: String, head: Head) -> Result<Arc<Header>> {
        let fetch = match self.wait {
            Wait::No => self.archive.0.cache.header(&key).ok_or_else(|| late(&key))?,
            Wait::Yes => self.archive.cached_header(key.clone(), Head::Nothing),
            Wait::AndPrefetch => self.archive.cached_header(key.clone(), head),
        };
        self.arrived(&key, fetch).await
    }

    async fn block(&self, span: &ArchivedSpan, place: &Place) -> Result<Arc<Vec<LogEntry>>> {
        let cache = &self.archive.0.cache;
        let key = &place.1.fields.key;
        let fetch = match self.wait {
            Wait::No => {
                cache.block(self.group, place, Need::UntilPassed).ok_or_else(|| late(key))?
            }
            Wait::Yes => self.archive.cached_block(self.group, place, Need::UntilReceived),
            Wait::AndPrefetch => self.archive.cached_block(self.group, place, Need::UntilPassed),
        };
        let is_first_use = fetch.peek().is_none();
        let block = self.arrived(key, fetch).await?;
        cache.received(self.group, place);
        // Only now, so that the block did not share a slow link with those after it.
        if self.wait == Wait::AndPrefetch {
            self.read_ahead(span, place, is_first_use).await;
        }
        Ok(block)
    }

    async fn arrived<T>(&self, key: &str, fetch: Fetch<T>) -> Result<Arc<T>> {
        if self.is_patient {
            return fetch.await;
        }
        // Otherwise a task that has used up its turn would not see a result that is there.
        if let Some(result) = unconstrained(fetch.clone()).now_or_never() {
            return result;
        }
        let waiting = self.archive.0.readers.try_acquire().ok();
        let _waiting = waiting.filter(|_| self.wait != Wait::No).ok_or_else(|| late(key))?;
        timeout(self.archive.settings().patience(), fetch).await.map_err(|_| late(key))?
    }
}

fn late(key: &str) -> Error {
    Error::Unavailable(format!("{key} has not arrived yet; try again"))
}

/// The number in `low..high` with the most trailing zeros. Unlike the middle, it rarely changes
/// when objects are added or expire, so its header stays in the cache.
fn roundest(low: u64, high: u64) -> u64 {
    let bits = (low ^ (high - 1)).checked_ilog2().unwrap_or(0);
    (high - 1) >> bits << bits
}
