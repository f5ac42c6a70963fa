//! Tracks who holds the single subscription of a registered consumer to a shard
//! (docs/reference/kinesis-api.md, "Subscriptions").
//!
//! Owns the table of the shards that this node leads, and the request to the leader of any other
//! shard. Invariants: a new subscription takes over from one that is at least 5 s old, and is
//! refused if that one is younger. Nothing is stored: after a change of leader the nodes that serve
//! the subscriptions tell the new one how old these are, and the youngest one stays. Must not know
//! what is sent over a subscription.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tristream_proto::domain::{GroupId, Shard};
use tristream_state::shard::ReadError;

use super::subscription_claim::{Claim, Lost};
use crate::router::leader_search::Route;
use crate::router::retry::{AttemptError, Repeat, Turn};
use crate::{Error, Reads};

/// A subscription cannot be taken over until it is this old.
const SAFE_TIME: Duration = Duration::from_secs(5);
/// Deadline of one attempt. If the leader is silent, another node may have become the leader.
const ATTEMPT_TIME: Duration = Duration::from_millis(500);
/// Deadline of one search for the leader. Another one follows after the pause.
const SEARCH_TIME: Duration = Duration::from_secs(5);
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// What happens to a subscription that asked to be its consumer's only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// It is the only subscription. This is sent again after each change of leader.
    Granted,
    /// Another subscription holds the shard. This is the last event.
    Taken,
}

/// The subscriptions that are held, by shard and consumer.
#[derive(Clone, Default)]
pub struct Holds {
    holders: Arc<Mutex<BTreeMap<(GroupId, u64), Holder>>>,
}

struct Holder {
    subscription: u64,
    /// Its age when this node granted it, which was at `since`.
    held: Duration,
    since: Instant,
    taken: CancellationToken,
}

/// A subscription's entry in the table, which it leaves when this is dropped.
struct Hold {
    holds: Holds,
    key: (GroupId, u64),
    taken: CancellationToken,
}

impl Holds {
    /// Grants the claim, or refuses it with `None`. The future ends with `true` once another
    /// subscription takes over.
    pub fn take(&self, claim: Claim) -> Option<Lost> {
        let key = (claim.group, claim.consumer);
        let mut holders = self.holders.lock();
        if let Some(holder) = holders.get(&key).filter(|it| it.subscription != claim.subscription) {
            let age = holder.held + holder.since.elapsed();
            let stays = match claim.held {
                None => age < SAFE_TIME,
                Some(held) => age <= held,
            };
            if stays {
                return None;
            }
        }
        let taken = CancellationToken::new();
        let holder = Holder {
            subscription: claim.subscription,
            held: claim.held.unwrap_or_default(),
            since: Instant::now(),
            taken: taken.clone(),
        };
        if let Some(former) = holders.insert(key, holder) {
            former.taken.cancel();
        }
        let hold = Hold { holds: self.clone(), key, taken };
        Some(
            async move {
                hold.taken.cancelled().await;
                true
            }
            .boxed(),
        )
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // After a takeover, the entry belongs to the new subscription.
        if !self.taken.is_cancelled() {
            self.holds.holders.lock().remove(&self.key);
        }
    }
}

/// A subscription that is claimed again at each new leader.
struct Holding {
    reads: Reads,
    shard: Shard,
    consumer: u64,
    subscription: u64,
    granted: Option<Instant>,
    lost: Option<Lost>,
    taken: bool,
}

impl Reads {
    /// Holds the only subscription of a consumer to a shard, while the result lives.
    pub fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held> {
        let reads = self.clone();
        let subscription = self.router.entropy().u64();
        let granted = None;
        let lost = None;
        let taken = false;
        let holding = Holding { reads, shard, consumer, subscription, granted, lost, taken };
        stream::unfold(holding, |mut holding| async {
            let held = holding.next().await?;
            Some((held, holding))
        })
        .boxed()
    }

    /// Grants or refuses (`None`) a subscription to a shard that this node leads.
    pub fn hold_here(&self, claim: Claim) -> Result<Option<Lost>, ReadError> {
        let closed = || ReadError::Unavailable(format!("group {} is not open here", claim.group));
        let shard = self.router.local_shard(claim.group).ok_or_else(closed)?;
        let mut leadership = shard.watch_leadership();
        let now = *leadership.borrow_and_update();
        if !now.ready_here {
            // The caller may have no replica to wake.
            shard.wake();
            return Err(ReadError::NotLeader { leader: now.leader });
        }
        let Some(taken) = self.inner.holds.take(claim) else { return Ok(None) };
        let awake = shard.keep_awake();
        let lost = async move {
            let _awake = awake;
            tokio::select! {
                biased;
                taken = taken => taken,
                _ = leadership.wait_for(|now| !now.ready_here) => false,
                () = shard.closed() => false,
            }
        };
        Ok(Some(lost.boxed()))
    }

    /// Asks the leader of a shard, on this node or one hop away.
    async fn claim(&self, shard: &Shard, claim: Claim) -> Result<Option<Lost>, Error> {
        // The shard may have moved since the subscription began.
        let replicas = self.router.view().replicas(shard.group).unwrap_or(&shard.replicas).to_vec();
        let leader = || {
            self.router.local_shard(claim.group).inspect(|replica| replica.wake());
            self.router.leader_of(claim.group)
        };
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'_, Result<_, AttemptError>> {
            let left = left.min(self.router.with_round_trips(ATTEMPT_TIME));
            Box::pin(async move {
                match route {
                    Route::Here => Ok(self.hold_here(claim)?),
                    Route::There(node) => self.router.forward().hold(node, claim, left).await,
                }
            })
        };
        let until = Instant::now() + SEARCH_TIME;
        self.router.attempts(&replicas, until, Repeat::Freely).run(leader, attempt).await
    }
}

impl Holding {
    async fn next(&mut self) -> Option<Held> {
        if self.taken {
            return None;
        }
        loop {
            if let Some(lost) = &mut self.lost {
                self.taken = lost.await;
                self.lost = None;
                if self.taken {
                    return Some(Held::Taken);
                }
            }
            let claim = Claim {
                group: self.shard.group,
                consumer: self.consumer,
                subscription: self.subscription,
                held: self.granted.map(|granted| granted.elapsed()),
            };
            match self.reads.claim(&self.shard, claim).await {
                Ok(Some(lost)) => {
                    self.granted.get_or_insert_with(Instant::now);
                    self.lost = Some(lost);
                    return Some(Held::Granted);
                }
                Ok(None) => {
                    self.taken = true;
                    return Some(Held::Taken);
                }
                Err(_) => sleep(SEARCH_PAUSE).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(subscription: u64, held_ms: Option<u64>) -> Claim {
        let held = held_ms.map(Duration::from_millis);
        Claim { group: GroupId(7), consumer: 3, subscription, held }
    }

    async fn pass(seconds: u64) {
        tokio::time::advance(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscription_is_safe_for_five_seconds_and_then_the_next_one_takes_over() {
        let holds = Holds::default();
        let mut first = holds.take(claim(1, None)).expect("nobody else");
        pass(4).await;
        assert!(holds.take(claim(2, None)).is_none());
        assert!(holds.take(Claim { consumer: 4, ..claim(2, None) }).is_some(), "another consumer");
        assert_eq!((&mut first).now_or_never(), None, "the first one goes on");
        pass(1).await;
        let mut second = holds.take(claim(2, None)).expect("5 s have passed");
        assert_eq!((&mut first).now_or_never(), Some(true));
        drop(first);
        assert!(holds.take(claim(3, None)).is_none(), "the second one is still there");
        assert_eq!((&mut second).now_or_never(), None);
        drop(second);
        assert!(holds.take(claim(3, None)).is_some(), "who leaves frees the place");
        assert!(holds.holders.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_change_of_leader_the_youngest_subscription_stays() {
        let holds = Holds::default();
        // This subscription begins at the new leader before the older one has renewed its claim.
        let mut young = holds.take(claim(2, None)).expect("nobody is known");
        pass(1).await;
        assert!(holds.take(claim(1, Some(9_000))).is_none());
        assert_eq!((&mut young).now_or_never(), None);
        let holds = Holds::default();
        let mut old = holds.take(claim(1, Some(9_000))).expect("nobody is known");
        let young = holds.take(claim(2, Some(3_000)));
        assert!(young.is_some());
        assert!((&mut old).now_or_never() == Some(true));
        // A subscription that repeats its claim after a broken call does not conflict with itself.
        assert!(holds.take(claim(2, Some(3_000))).is_some());
    }
}
