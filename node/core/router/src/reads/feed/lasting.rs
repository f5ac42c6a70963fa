//! A feed that chooses its replica: this node's, or another one while this one is missing or
//! behind.
//!
//! Invariant: a subscriber is told that it is at the current tip only if it has reached an index
//! that a quorum confirmed recently, and after the feed began. Must not know who the subscriber is.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};
use tristream_boxed::boxed;
use tristream_proto::domain::{RecordPosition, Shard};
use tristream_proto::wire;
use tristream_state::metadata::Stream;
use tristream_state::shard;

use super::tips::{AGE_MAX, CHECK_EVERY, Tip, TipWatch};
use super::{Feed, PORTION_RECORDS, Portion, Portions, Progress, current};
use crate::reads::remote_reads::{ReadSize, Remote};
use crate::{Error, Reads};

/// How long a feed looks for a replica that it can read.
const BROKEN_TIME: Duration = Duration::from_secs(10);
const BROKEN_PAUSE: Duration = Duration::from_millis(100);
/// How often an idle feed checks that the shard has a leader. The feed fails if two checks in a row
/// find none, because it may be missing records.
const SIGHT_TIME: Duration = Duration::from_secs(5);

/// A feed that fails over to another replica when one closes.
struct Lasting {
    reads: Reads,
    stream: Arc<Stream>,
    shard: Shard,
    position: RecordPosition,
    bytes_max: usize,
    feed: Option<Feed>,
    /// If set, the feed ends when this replica closes or fails, but continues while the shard has
    /// no leader.
    bound_to: Option<shard::Handle>,
    confirms_tips: bool,
    tips: Option<TipWatch>,
    /// The feed has reached the tip of this node's replica, which is behind.
    is_behind: bool,
    broken_since: Option<Instant>,
    has_begun: bool,
    /// Whether the last portion ended at a tip that was not stale. If not, the feed yields a
    /// portion when it reaches the tip, even an empty one.
    is_at_tip: bool,
    /// When a read at another node last confirmed the tip, provided that every later page also
    /// ended at the tip. While this time is recent, the next read waits for new records instead of
    /// confirming the tip again.
    confirmed_there: Option<Instant>,
    is_blind: bool,
    ended: bool,
}

impl Reads {
    /// The records of a shard from `position` on, as they are committed, in portions of about
    /// `bytes_max` bytes. It goes on through changes of the shard's leader. It ends after the last
    /// record of a closed shard, or with an error: this node cannot read the shard, or has no
    /// contact with its leader, for 10 s.
    pub fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Portions {
        Lasting::new(self, stream, shard, position, bytes_max).into_stream()
    }

    /// Like [`Reads::feed`], for a client that changes nodes by itself. It ends at the first error
    /// of `replica`, and goes on with stale portions while the shard has no leader.
    pub fn feed_of(
        &self,
        replica: shard::Handle,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Portions {
        let lasting = Lasting::new(self, stream, shard, position, bytes_max);
        Lasting { bound_to: Some(replica), ..lasting }.into_stream()
    }

    /// Like [`Reads::feed`], for a message queue that reads the shard. It does not confirm tips,
    /// so that an idle queue causes no traffic between the nodes.
    pub fn feed_for_queue(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Portions {
        let lasting = Lasting::new(self, stream, shard, position, bytes_max);
        Lasting { confirms_tips: false, ..lasting }.into_stream()
    }
}

impl Lasting {
    fn new(
        reads: &Reads,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Lasting {
        Lasting {
            reads: reads.clone(),
            stream,
            shard,
            position,
            bytes_max,
            feed: None,
            broken_since: None,
            has_begun: false,
            is_at_tip: false,
            bound_to: None,
            confirms_tips: true,
            tips: None,
            is_behind: false,
            confirmed_there: None,
            is_blind: false,
            ended: false,
        }
    }

    fn into_stream(self) -> Portions {
        stream::unfold(self, |mut lasting| async {
            let portion = lasting.next().await?;
            Some((portion, lasting))
        })
        .boxed()
    }

    async fn next(&mut self) -> Option<Result<Portion, Error>> {
        while !self.ended {
            match self.attempt().await {
                Ok(portion) => {
                    self.broken_since = None;
                    self.has_begun = true;
                    self.is_at_tip = portion.page.at_tip && !portion.is_stale;
                    self.ended = !portion.children.is_empty();
                    return Some(Ok(portion));
                }
                Err(Error::Unavailable(why) | Error::Damaged(why)) if self.bound_to.is_none() => {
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
        let size = ReadSize { count_max: PORTION_RECORDS, bytes_max: self.bytes_max };
        let now = current(&self.reads.router.view(), &self.stream)?;
        let is_recent = |at: &Instant| !self.confirms_tips || at.elapsed() < CHECK_EVERY;
        let confirmed = self.confirmed_there.filter(is_recent);
        let began = Instant::now();
        let how = wire::ReadShardRequest { waits: confirmed.is_some(), ..Default::default() };

        let read = match self.reads.read_there(&self.shard, self.position, size, how).await {
            // This node had no memory for the page, so the caller tries again.
            Err(Error::Throttled(_)) => return Ok(None),
            read => read?,
        };
        let Remote { mut page, is_stale, .. } = read;

        // On a narrow link, a confirmation can be out of date when it arrives.
        page.at_tip &= page.at_end || confirmed.is_some() || began.elapsed() < AGE_MAX;
        self.confirmed_there = (page.at_tip && !is_stale).then(|| confirmed.unwrap_or(began));
        page.next = self.position.max(page.next);
        self.position = page.next;

        let children =
            if page.at_end { now.children_of(self.shard.id).cloned().collect() } else { vec![] };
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

    /// Whether this node has a replica that can serve the feed. The shard may have moved since the
    /// feed began.
    fn is_here(&mut self) -> Result<bool, Error> {
        if let Some(now) = current(&self.reads.router.view(), &self.stream)?.map.get(self.shard.id)
        {
            self.shard.replicas.clone_from(&now.replicas);
        }
        if self.bound_to.is_none() && !self.reads.has_replica(&self.shard) {
            self.tips = None;
            self.is_behind = false;
            return Ok(false);
        }
        if let Some(tip) = self.tips.as_mut().and_then(|tips| tips.recent().now_or_never()) {
            self.is_behind &= tip == Tip::Behind;
        }
        Ok(!self.is_behind)
    }

    async fn attempt(&mut self) -> Result<Portion, Error> {
        loop {
            let portion = if self.feed.is_some() || self.is_here()? {
                self.attempt_here().await?
            } else {
                self.attempt_there().await?
            };
            if let Some(portion) = portion {
                return Ok(portion);
            }
        }
    }

    /// The next portion from this node's replica. `None` if there is nothing new yet.
    async fn attempt_here(&mut self) -> Result<Option<Portion>, Error> {
        let mut feed = match self.feed.take() {
            Some(feed) => feed,
            None => self.open().await?,
        };
        let mut portion = match self.news_unless_disk_hangs(&mut feed).await {
            Some(Err(error @ Error::Damaged(_))) => {
                return match self.attempt_there().await {
                    Err(Error::Unavailable(_)) => Err(error),
                    forwarded => forwarded,
                };
            }
            Some(news) => news?,
            None => match self.attempt_there().await {
                // No other replica responds, so the feed waits for the disk.
                Err(Error::Unavailable(_)) => self.wait_for_news(&mut feed).await?,
                forwarded => return forwarded,
            },
        };
        let page = &mut portion.page;
        self.position = page.next;

        let is_at_open_tip = page.at_tip && !page.at_end;
        if is_at_open_tip && let Some(tips) = &mut self.tips {
            match tips.recent().await {
                Tip::Reached(index) => page.at_tip = index < page.next.index,
                Tip::Behind => (page.at_tip, self.is_behind) = (false, true),
                Tip::Unconfirmed => portion.is_stale = true,
            }
            if !page.at_tip {
                // Yield the next portion even if it is empty, so that the subscriber learns when it
                // is at the tip.
                feed.progress = Progress::Begins;
            }
        }

        let is_news = page.at_tip || page.at_end || !page.records.is_empty() || !self.confirms_tips;
        if !is_news && !self.is_behind {
            // If the replica was closed and reopened, the tip check saw the new one, while this
            // feed's handle refers to the old one and will never catch up.
            if !feed.handle.wait_applied(page.next.index, BROKEN_PAUSE).await {
                return Err(Error::Unavailable("the shard was reopened on this node".to_owned()));
            }
            feed.progress = Progress::Begins;
        }

        self.feed = (!self.is_behind).then_some(feed);
        Ok(is_news.then_some(portion))
    }

    async fn open(&mut self) -> Result<Feed, Error> {
        let handle = match &self.bound_to {
            Some(handle) => handle.clone(),
            None => self.reads.replica(self.shard.group).await?,
        };
        if self.confirms_tips && self.tips.is_none() {
            self.tips = Some(self.reads.watch_tip(self.shard.group));
        }
        self.confirmed_there = None;
        let stream = self.stream.clone();
        let views = self.reads.router.watch_view();
        Ok(Feed::new(stream, self.shard.id, handle, views, self.position, self.bytes_max))
    }

    /// Like [`Lasting::wait_for_news`], but `None` if the records are on a disk that hangs.
    async fn news_unless_disk_hangs(&mut self, feed: &mut Feed) -> Option<Result<Portion, Error>> {
        let reads = self.reads.clone();
        let handle = feed.handle.clone();
        let position = self.position;
        tokio::select! {
            biased;
            () = reads.disk_hangs(|| handle.needs_disk(position)) => None,
            news = self.wait_for_news(feed) => Some(news),
        }
    }

    /// The next portion with records, or an empty one if a check of the tip contradicts the last
    /// portion.
    async fn wait_for_news(&mut self, feed: &mut Feed) -> Result<Portion, Error> {
        let handle = feed.handle.clone();
        let mut look_at = Instant::now() + SIGHT_TIME;
        let mut was_unled = false;
        {
            let mut next = pin!(feed.next());
            loop {
                tokio::select! {
                    biased;
                    portion = &mut next => return portion,
                    Some(tip) = OptionFuture::from(self.tips.as_mut().map(TipWatch::next)) => {
                        let is_fresh = tip != Tip::Unconfirmed && handle.is_led();
                        let differs = tip == Tip::Behind || is_fresh != self.is_at_tip;
                        if differs && !handle.has_records_from(self.position) {
                            break;
                        }
                    }
                    () = sleep_until(look_at), if self.bound_to.is_none() => {
                        let is_unled = !handle.is_led();
                        self.is_blind = is_unled && was_unled;
                        if self.is_blind {
                            let why = "this node has lost contact with the shard's leader";
                            return Err(Error::Unavailable(why.to_owned()));
                        }
                        was_unled = is_unled;
                        look_at = Instant::now() + SIGHT_TIME;
                    }
                }
            }
        }

        feed.progress = Progress::Begins;
        feed.next().await
    }
}
