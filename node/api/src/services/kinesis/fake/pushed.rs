//! Subscriptions to the streams in memory.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tristream_base::entropy::{Entropy, OsEntropy};
use tristream_proto::domain::{RecordPosition, Shard};
use tristream_router::{Claim, Error, Held, Holds, Portion};
use tristream_state::metadata::{Stream, View};

use super::State;

/// How far a shard was pushed.
struct Feed {
    state: Arc<Mutex<State>>,
    views: watch::Receiver<Arc<View>>,
    stream: Arc<Stream>,
    shard: Shard,
    position: RecordPosition,
    begun: bool,
}

pub(super) fn feed(
    state: &Arc<Mutex<State>>,
    views: watch::Receiver<Arc<View>>,
    (stream, shard, position): (Arc<Stream>, Shard, RecordPosition),
) -> BoxStream<'static, Result<Portion, Error>> {
    let feed = Feed { state: state.clone(), views, stream, shard, position, begun: false };
    stream::unfold(feed, |mut feed| async {
        let portion = feed.next().await?;
        Some((Ok(portion), feed))
    })
    .boxed()
}

impl Feed {
    async fn next(&mut self) -> Option<Portion> {
        loop {
            self.views.borrow_and_update();
            let portion = self.read();
            let has_news = !portion.page.records.is_empty() || !portion.children.is_empty();
            if has_news || !self.begun {
                self.begun = true;
                self.position = portion.page.next;
                return Some(portion);
            }
            self.views.changed().await.ok()?;
        }
    }

    fn read(&self) -> Portion {
        let state = self.state.lock();
        let page = state.read(&self.shard, self.position, usize::MAX);
        let now = &state.view.streams[&self.stream.name];
        let children = now.children_of(self.shard.id).cloned().collect();
        Portion { page, children, map_version: now.map_version(), is_stale: state.stale }
    }
}

pub(super) fn hold(holds: &Holds, shard: &Shard, consumer: u64) -> BoxStream<'static, Held> {
    let subscription = OsEntropy.u64();
    match holds.take(Claim { group: shard.group, consumer, subscription, held: None }) {
        None => stream::iter([Held::Taken]).boxed(),
        Some(lost) => {
            let taken = stream::once(lost).map(|_| Held::Taken);
            stream::iter([Held::Granted]).chain(taken).boxed()
        }
    }
}
