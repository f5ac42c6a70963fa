//! The coordinator of one group: reads its items, makes the writes of the plan, and pushes
//! assignments.
//!
//! Invariants: it remembers nothing between rounds. It bases its writes only on a shard map that a
//! quorum confirmed after the items were read, so it never mistakes a new shard or stream for a
//! removed one. Must not know how shards are shared: `plan` does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tristream_base::tasks::pause_between_passes;
use tristream_proto::domain::ShardMap;
use tristream_router::Error;
use tristream_state::metadata::Stream;
use tristream_tables::Call;

use super::items::{Group, Key};
use super::plan::Plan;
use super::seat::{Assignment, Held, Seat};
use super::{Term, creation, steps, store};
use crate::tables::Tables;

/// How often the items are read to notice a seek or a deletion. Large groups are read less often.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// The pause after a round that failed. It grows with the failures in a row, up to ten times this.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Writes in flight. The tables' leader puts them into one entry.
const WRITES_MAX: usize = 32;

/// How a round ended.
enum Outcome {
    /// It changed items, so the next round follows at once.
    Wrote,
    /// The condition of a write did not hold.
    Conflict,
    /// Nothing is left to do. Holds the group's numbers of members and shard items.
    Settled { members: usize, shards: usize },
}

/// Coordinates a group until it has neither sessions nor member items.
pub(super) async fn run(term: Arc<Term>, key: Key, wake: Arc<Notify>) {
    let mut views = term.router.watch_view();
    let mut failures: u32 = 0;
    loop {
        let seen = views.borrow().streams.get(&key.stream).cloned();
        let grace = term.grace_end.saturating_duration_since(Instant::now());
        let outcome = round(&term, &key, !grace.is_zero()).await;
        failures = if outcome.is_err() { failures.saturating_add(1) } else { 0 };

        let pause = match outcome {
            Ok(Outcome::Wrote) => continue,
            Ok(Outcome::Conflict) => RETRY_PAUSE,
            Ok(Outcome::Settled { members: 0, .. }) if term.retire(&key) => return,
            Ok(Outcome::Settled { .. }) if !grace.is_zero() => {
                term.grace_end.saturating_duration_since(Instant::now())
            }
            Ok(Outcome::Settled { shards, .. }) => pause_between_passes(CHECK_PERIOD, shards),
            Err(error) => {
                if failures.is_power_of_two() {
                    let stream = &key.stream;
                    let group = &key.name;
                    if matches!(error, Error::StorageFull(_)) {
                        tracing::warn!(%stream, group, %error, "a consumer group cannot add members or shards");
                    } else {
                        tracing::info!(%stream, group, failures, %error, "cannot coordinate a consumer group; retrying");
                    }
                }
                if !matches!(error, Error::Unavailable(_) | Error::Unknown(_)) {
                    let seats = term.seats(&key).into_values();
                    let joining = seats.filter(|seat| seat.instance().is_none());
                    joining.for_each(|seat| seat.tell(Err(error.clone())));
                }
                RETRY_PAUSE * failures.min(10)
            }
        };

        let stream_changed = async {
            if views.wait_for(|view| view.streams.get(&key.stream) != seen.as_ref()).await.is_err()
            {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = wake.notified() => {}
            () = stream_changed => {}
            () = sleep(pause) => {}
        }
    }
}

async fn round(term: &Term, key: &Key, is_grace: bool) -> Result<Outcome, Error> {
    let Term { router, reads, tables, creating, .. } = term;
    let mut seats = term.seats(key);
    let group = store::load(tables, key).await?;
    let instance = if group.is_ready { group.instance } else { None };

    let is_of_deleted = |seat: &Seat| seat.instance().is_some_and(|it| Some(it) != instance);
    for seat in seats.values().filter(|seat| is_of_deleted(seat)) {
        seat.tell(Err(Error::Invalid(format!("group {} was deleted", key.name))));
    }
    seats.retain(|_, seat| !seat.is_refused());

    let connected = seats.keys().map(String::as_str).collect();
    let plan = |stream: &Stream| Plan::new(&group, &stream.map, &connected, is_grace);
    let mut view = router.view();
    if instance.is_none() || key.stream_in(&view).is_none_or(|stream| plan(stream).has_writes()) {
        view = router.confirmed_view().await?;
    }

    let calls = match (key.stream_in(&view), instance, seats.values().next()) {
        (Some(stream), Some(instance), _) => {
            let plan = plan(stream);
            push(&router.members().cluster, &seats, &group, stream, instance, &plan);
            writes(key, instance, &group, &stream.map, &plan)
        }
        (Some(stream), None, Some(first)) => {
            let created =
                creation::create(tables, reads, creating, key, &group, stream, first.start);
            return Ok(outcome(Box::pin(created).await?));
        }
        (Some(_), None, None) if group != Group::default() => {
            return Ok(outcome(creation::clear(tables, key, &group).await?));
        }
        _ => {
            let gone = Error::StreamNotFound(key.stream.clone());
            seats.values().for_each(|seat| seat.tell(Err(gone.clone())));
            if group != Group::default() {
                return Ok(outcome(store::write(tables, key.delete(&group)).await?));
            }
            vec![]
        }
    };

    if calls.is_empty() {
        return Ok(Outcome::Settled { members: group.members.len(), shards: group.leases.len() });
    }
    write_all(tables, calls).await.map(outcome)
}

fn outcome(is_accepted: bool) -> Outcome {
    if is_accepted { Outcome::Wrote } else { Outcome::Conflict }
}

/// Sends each member that has an item its shards.
fn push(
    cluster: &str,
    seats: &BTreeMap<String, Seat>,
    group: &Group,
    stream: &Stream,
    instance: u64,
    plan: &Plan,
) {
    let mut held: BTreeMap<&str, Vec<Held>> = BTreeMap::new();
    for shard in stream.map.shards() {
        if let Some(owner) = group.owner(shard.id) {
            let lease = group.lease(shard);
            let is_recalled = plan.recalled.contains(&shard.id);
            held.entry(owner).or_default().push(Held { shard: shard.clone(), lease, is_recalled });
        }
    }
    for (member, seat) in seats.iter().filter(|(member, _)| group.members.contains(*member)) {
        let shards = held.remove(member.as_str()).unwrap_or_default();
        let cluster = cluster.to_owned();
        let stream = stream.name.clone();
        seat.tell(Ok(Assignment { cluster, stream, instance, shards }));
    }
}

fn writes(key: &Key, instance: u64, group: &Group, map: &ShardMap, plan: &Plan) -> Vec<Call> {
    let mut calls = key.remove(Some(instance), plan.removed.iter().cloned());
    calls.extend(steps::join(key, instance, &plan.joined));
    for (shard, taker) in &plan.taken {
        calls.extend(steps::take(key, instance, group, map, shard, taker));
    }
    calls
}

/// Makes all writes, whether or not others fail. Returns whether all conditions held.
async fn write_all(tables: &Tables, calls: Vec<Call>) -> Result<bool, Error> {
    let writes = stream::iter(calls).map(|call| store::run(tables, call));
    let results: Vec<_> = writes.buffered(WRITES_MAX).collect().await;
    results.into_iter().try_fold(true, |all, result| Ok(result?.is_some() && all))
}
