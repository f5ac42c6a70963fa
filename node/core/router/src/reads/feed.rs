//! A *feed* yields a shard's records as this node's replica applies them, so that they can be
//! pushed to a client.
//!
//! Invariants: the records come in order and without a gap from the position asked for. Nothing is
//! read ahead, so a client that is slow delays its own reads and nothing else. A feed ends only
//! after the last record of a closed shard, and then names the children. A sealed shard whose
//! children are not in the shard map yet is treated like an open shard at its tip. Must not know
//! who receives the records, nor in what format.

mod lasting;
mod tips;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tokio::sync::watch;
use tristream_proto::domain::{MapVersion, RecordPosition, Shard, ShardId};
use tristream_raft::Reader;
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_state::shard::{self, Page, ReadError};

pub(crate) use self::tips::Tips;
use crate::Error;

/// The most records in a portion. A limit on bytes is not enough, because small records cost more
/// in overhead than in data.
const PORTION_RECORDS: usize = 10_000;

/// The records that a feed yields in one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// The records. The page may be empty, for example in the first and the last portion.
    pub page: Page,
    /// The children of a closed shard. Only its last portion has them.
    pub children: Vec<Shard>,
    /// A version of the shard map that has the children.
    pub map_version: MapVersion,
    /// No leader was reachable, or no quorum has confirmed the tip, so newer records may exist.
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
    /// It yields its next portion, even if that has no records.
    Begins,
    /// It reads on, because more records may be applied already.
    Reads,
    /// It has yielded all applied records, and waits for more.
    Waits,
}

impl Feed {
    /// The feed of a shard of `stream` from `position` on, in portions of about `bytes_max` bytes.
    /// One record may be larger.
    pub fn new(
        stream: Arc<Stream>,
        shard: ShardId,
        handle: shard::Handle,
        views: watch::Receiver<Arc<View>>,
        position: RecordPosition,
        bytes_max: usize,
    ) -> Feed {
        let applied = handle.watch_applied();
        let _reader = handle.reader();
        let progress = Progress::Begins;
        Feed { stream, shard, handle, _reader, applied, views, position, bytes_max, progress }
    }

    /// The next records, once they are committed. Dropping the future loses nothing.
    ///
    /// # Errors
    /// `StreamNotFound` when the stream was deleted; `Unavailable` when this replica has closed. In
    /// that case, another feed can continue at the same position.
    pub async fn next(&mut self) -> Result<Portion, Error> {
        loop {
            if self.progress == Progress::Waits {
                self.wait().await?;
                self.progress = Progress::Reads;
            }

            // Mark both watches as seen before the read, so that a change during the read ends the
            // next wait.
            self.applied.borrow_and_update();
            self.views.borrow_and_update();
            let stream = self.check_stream()?;

            let mut page =
                match self.handle.read(self.position, PORTION_RECORDS, self.bytes_max).await {
                    // The read has waited for memory in vain, and a feed has no deadline.
                    Err(ReadError::Busy) => continue,
                    page => page?,
                };

            // Do not move a reader back if it is ahead of this replica.
            let has_advanced = page.next > self.position;
            page.next = self.position.max(page.next);
            self.position = page.next;

            let children: Vec<Shard> = if page.at_end {
                stream.children_of(self.shard).cloned().collect()
            } else {
                vec![]
            };
            let is_first = self.progress == Progress::Begins;
            let has_news = is_first || !page.records.is_empty() || !children.is_empty();

            // Reading again at once would give the same result.
            let is_stuck = !has_news && !has_advanced;
            self.progress = if page.at_tip || is_stuck { Progress::Waits } else { Progress::Reads };

            if has_news {
                let map_version = stream.map_version();
                let is_stale = !self.handle.is_led();
                return Ok(Portion { page, children, map_version, is_stale });
            }
        }
    }

    /// Turns the feed into an endless stream of the results of [`Feed::next`].
    pub fn into_stream(self) -> Portions {
        stream::unfold(self, |mut feed| async { Some((feed.next().await, feed)) }).boxed()
    }

    fn check_stream(&self) -> Result<Arc<Stream>, Error> {
        current(&self.views.borrow(), &self.stream)
    }

    /// Waits until an entry is applied or the view changes. A new view may add the children, or
    /// delete the stream.
    async fn wait(&mut self) -> Result<(), Error> {
        let is_open = tokio::select! {
            changed = self.applied.changed() => changed.is_ok(),
            changed = self.views.changed() => changed.is_ok(),
            // The Raft group was destroyed, or it has stopped and will be reopened with a new
            // handle.
            () = self.handle.closed() => false,
            () = self.handle.left_behind() => {
                let why = "this node's disk is nearly full; subscribe again to read another replica";
                return Err(Error::Unavailable(why.to_owned()));
            }
        };
        if is_open {
            return Ok(());
        }

        // If the stream was deleted, that is the better explanation.
        self.check_stream()?;
        Err(Error::Unavailable("the shard closed on this node".to_owned()))
    }
}

/// Looks up the stream in this node's view. Fails if it was deleted, even if a new stream has its
/// name. The view need not be confirmed: an earlier view on this node had this incarnation, so a
/// missing stream cannot be due to lag.
fn current(view: &View, stream: &Stream) -> Result<Arc<Stream>, Error> {
    if let Some(known) = view.streams.get(&stream.name) {
        let is_same_stream = known.incarnation == stream.incarnation;
        if is_same_stream && known.status != StreamStatus::Deleting {
            return Ok(known.clone());
        }
    }
    Err(Error::StreamNotFound(stream.name.clone()))
}
