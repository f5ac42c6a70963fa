//! A shard's feed: its committed records as this node's replica applies them, for whoever pushes them to a client.
//!
//! Invariants: the records come in order and without a gap from the position asked for. Nothing is read ahead, so a
//! client that is slow delays its own reads and nothing else. A feed ends only after the last record of a closed shard,
//! and then names the children; a sealed shard whose children are not in the map yet counts as an open one at its tip.
//! Must not know who listens, nor how events look.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::{MapVersion, RecordPosition, Shard, ShardId};
use tristream_proto::wire;
use tristream_raft::Reader;
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_state::shard::{self, Page, ReadError};

use super::remote_reads::Remote;
use super::{Error, Router};

/// A portion ends at this many records, because small ones cost more in overhead than in bytes.
const PORTION_RECORDS: usize = 10_000;
/// How long a feed that goes on by itself looks for a replica that it can read.
const BROKEN_TIME: Duration = Duration::from_secs(10);
const BROKEN_PAUSE: Duration = Duration::from_millis(100);
/// After two silences of this length without a leader in sight, records may flow past this node.
const SIGHT_TIME: Duration = Duration::from_secs(5);

/// Records that a feed gives at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// May be without records at the begin and at the end of a feed.
    pub page: Page,
    /// The shards that own its keys now. Only in the last portion of a closed shard.
    pub children: Vec<Shard>,
    /// A version of the shard map that has the children.
    pub map_version: MapVersion,
    /// The replica had no leader in sight, so its tip may not be the shard's.
    pub is_stale: bool,
}

/// The portions of a feed.
pub type Portions = BoxStream<'static, Result<Portion, Error>>;

/// The feed of one replica.
pub struct Feed {
    stream: Arc<Stream>,
    shard: ShardId,
    handle: shard::Handle,
    _reader: Reader,
    applied: watch::Receiver<Option<u64>>,
    views: watch::Receiver<Arc<View>>,
    position: RecordPosition,
    bytes_max: usize,
    progress: Progress,
}

/// What a feed does next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// It gives its first portion, even if that has no records.
    Begins,
    Reads,
    /// It has given all that is applied.
    Waits,
}

impl Feed {
    /// The feed of a shard of `stream` from `position` on, in portions of about `bytes_max` bytes. One record may be
    /// larger.
    pub fn new(
        stream: Arc<Stream>,
        shard: ShardId,
        handle: shard::Handle,
        views: watch::Receiver<Arc<View>>,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Feed {
        let (applied, progress) = (handle.watch_applied(), Progress::Begins);
        let _reader = handle.reader();
        Feed { stream, shard, handle, _reader, applied, views, position, bytes_max, progress }
    }

    /// The next records, once they are committed. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `StreamNotFound` when the stream was deleted; `Unavailable` when this replica has closed, and another feed may
    /// go on at the position.
    pub async fn next(&mut self) -> Result<Portion, Error> {
        loop {
            if self.progress == Progress::Waits {
                self.wait().await?;
                self.progress = Progress::Reads;
            }
            // Marked as seen before the read, so that a change during the read ends the next wait.
            self.applied.borrow_and_update();
            self.views.borrow_and_update();
            let now = self.check_stream()?;
            let mut page =
                match self.handle.read(self.position, PORTION_RECORDS, self.bytes_max).await {
                    Err(ReadError::Busy) => continue,
                    page => page?,
                };
            let moved = page.next > self.position;
            // A reader that was ahead of this replica stays there.
            page.next = self.position.max(page.next);
            self.position = page.next;
            let children: Vec<Shard> = match page.at_end {
                true => now.children_of(self.shard).cloned().collect(),
                false => vec![],
            };
            let is_first = self.progress == Progress::Begins;
            let is_silent = page.records.is_empty() && children.is_empty() && !is_first;
            self.progress = match page.at_tip || (is_silent && !moved) {
                true => Progress::Waits,
                false => Progress::Reads,
            };
            if !is_silent {
                let (map_version, is_stale) = (now.map_version(), !self.handle.is_led());
                return Ok(Portion { page, children, map_version, is_stale });
            }
        }
    }

    /// The results of [`Feed::next`], without an end.
    pub fn into_stream(self) -> Portions {
        stream::unfold(self, |mut feed| async { Some((feed.next().await, feed)) }).boxed()
    }

    fn check_stream(&self) -> Result<Arc<Stream>, Error> {
        current(&self.views.borrow(), &self.stream)
    }

    /// Waits until an entry is applied or the metadata view changes: it may have the children, or lack the stream.
    async fn wait(&mut self) -> Result<(), Error> {
        let is_open = tokio::select! {
            changed = self.applied.changed() => changed.is_ok(),
            changed = self.views.changed() => changed.is_ok(),
            // The group was destroyed, or has stopped and is opened again.
            () = self.handle.closed() => false,
            () = self.handle.left_behind() => {
                let why = "this node's disk is nearly full; subscribe again to read another replica";
                return Err(Error::Unavailable(why.to_owned()));
            }
        };
        if is_open {
            return Ok(());
        }
        self.check_stream()?;
        Err(Error::Unavailable("the shard closed on this node".to_owned()))
    }
}

/// The stream as this node's view has it. An error if it was deleted, also if a new stream has its name. The view needs
/// no confirmation: it had this incarnation before, so it cannot be older than that.
fn current(view: &View, stream: &Stream) -> Result<Arc<Stream>, Error> {
    let is_same = |now: &&Arc<Stream>| {
        now.incarnation == stream.incarnation && now.status != StreamStatus::Deleting
    };
    let now = view.streams.get(&stream.name).filter(is_same);
    now.cloned().ok_or_else(|| Error::StreamNotFound(stream.name.clone()))
}

/// A feed that goes on with another replica when one closes.
struct Lasting {
    router: Router,
    stream: Arc<Stream>,
    shard: Shard,
    position: RecordPosition,
    bytes_max: usize,
    feed: Option<Feed>,
    broken_since: Option<Instant>,
    has_begun: bool,
    /// The last portion ended at a tip that was not stale. Until then, a portion without records is news too.
    is_at_tip: bool,
    /// The last page from another node ended at its tip, so the next read there waits for records.
    was_at_tip: bool,
    is_blind: bool,
    ended: bool,
}

impl Router {
    /// The records of a shard from `position` on, as they are committed, in portions of about `bytes_max` bytes. It goes
    /// on through changes of the shard's leader. It ends after the last record of a closed shard, or with an error: this
    /// node cannot read the shard, or has had no leader of it in sight, for 10 s.
    pub fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Portions {
        let router = self.clone();
        let lasting = Lasting {
            router,
            stream,
            shard,
            position,
            bytes_max,
            feed: None,
            broken_since: None,
            has_begun: false,
            is_at_tip: false,
            was_at_tip: false,
            is_blind: false,
            ended: false,
        };
        stream::unfold(lasting, |mut lasting| async {
            let portion = lasting.next().await?;
            Some((portion, lasting))
        })
        .boxed()
    }
}

impl Lasting {
    async fn next(&mut self) -> Option<Result<Portion, Error>> {
        while !self.ended {
            match self.attempt().await {
                Ok(portion) => {
                    (self.broken_since, self.has_begun) = (None, true);
                    self.is_at_tip = portion.page.at_tip && !portion.is_stale;
                    self.ended = !portion.children.is_empty();
                    return Some(Ok(portion));
                }
                Err(Error::Unavailable(why) | Error::Damaged(why)) => {
                    self.feed = None;
                    let since = *self.broken_since.get_or_insert_with(Instant::now);
                    if self.is_blind || since.elapsed() >= BROKEN_TIME {
                        self.ended = true;
                        return Some(Err(Error::Unavailable(why)));
                    }
                    sleep(BROKEN_PAUSE).await;
                }
                Err(error) => {
                    self.ended = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }

    /// The next portion from another node's replica. `None` if there is nothing new yet.
    #[boxed]
    async fn attempt_there(&mut self) -> Result<Option<Portion>, Error> {
        let size = (PORTION_RECORDS, self.bytes_max);
        let now = current(&self.router.view(), &self.stream)?;
        let how = wire::ReadShardRequest { waits: self.was_at_tip, ..Default::default() };
        let read = match self.router.read_there(&self.shard, self.position, size, how).await {
            // This node has had no memory for the page yet.
            Err(Error::Throttled(_)) => return Ok(None),
            read => read?,
        };
        let Remote { mut page, is_stale, .. } = read;
        self.was_at_tip = page.at_tip;
        page.next = self.position.max(page.next);
        self.position = page.next;
        let children = now.children_of(self.shard.id).filter(|_| page.at_end).cloned().collect();
        let portion = Portion { page, children, map_version: now.map_version(), is_stale };
        let is_news = !self.has_begun || (!self.is_at_tip && portion.page.at_tip && !is_stale);
        if is_news || !portion.page.records.is_empty() || !portion.children.is_empty() {
            return Ok(Some(portion));
        }
        if is_stale {
            return Err(Error::Unavailable("the shard has no leader".to_owned()));
        }
        self.broken_since = None;
        if portion.page.at_end {
            sleep(BROKEN_PAUSE).await;
        }
        Ok(None)
    }

    /// Whether this node has a replica. The shard may have moved since the feed began.
    fn is_here(&mut self) -> Result<bool, Error> {
        if let Some(now) = current(&self.router.view(), &self.stream)?.map.get(self.shard.id) {
            self.shard.replicas.clone_from(&now.replicas);
        }
        Ok(self.router.has_replica(&self.shard))
    }

    async fn attempt(&mut self) -> Result<Portion, Error> {
        while self.feed.is_none() && !self.is_here()? {
            if let Some(portion) = Box::pin(self.attempt_there()).await? {
                return Ok(portion);
            }
        }
        if self.feed.is_none() {
            let handle = self.router.replica(self.shard.group).await?;
            let (stream, views) = (self.stream.clone(), self.router.watch_view());
            let (shard, position) = (self.shard.id, self.position);
            self.feed = Some(Feed::new(stream, shard, handle, views, position, self.bytes_max));
        }
        let Some(feed) = &mut self.feed else { unreachable!("just opened") };
        let handle = feed.handle.clone();
        let mut next = pin!(feed.next());
        let portion = loop {
            match timeout(SIGHT_TIME, next.as_mut()).await {
                Ok(portion) => break portion?,
                Err(_) if handle.is_led() => self.is_blind = false,
                Err(_) if self.is_blind => {
                    let why = "this node has lost contact with the shard's leader";
                    return Err(Error::Unavailable(why.to_owned()));
                }
                Err(_) => self.is_blind = true,
            }
        };
        self.is_blind = false;
        self.position = portion.page.next;
        Ok(portion)
    }
}
