//! Detects that an unresponsive leader has been replaced, since a paused or partitioned node can
//! keep its connection open. Also finds the replicas of a shard that has moved.
//!
//! A *look* is a request to another replica for the leaders of all shards of a stream. Invariant:
//! each stream has at most one look in flight, however many requests wait. The client waits for an
//! unresponsive node once, not once per shard.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_proto::domain::{GroupId, NodeId, Shard, StreamName};
use tristream_proto::wire;

use crate::client::Client;
use crate::connections::Stub;
use crate::error::Error;
use crate::map_cache::StreamDescription;

/// How long a request waits for its response before the first look.
const SILENCE: Duration = Duration::from_millis(500);
/// The shortest pause between looks. Waiting requests check the latest result at this interval.
const PAUSE_MIN: Duration = Duration::from_millis(40);
/// The pause is this many times as long as the look took, so that a large stream does not keep a
/// node busy.
const PAUSE_TIMES: u32 = 4;
/// How long a look may take, and the longest pause.
const LOOK_TIMEOUT: Duration = Duration::from_millis(200);
/// For this long after an unresponsive leader was found replaced, other requests to that node wait
/// only `PAUSE_MIN` instead of `SILENCE` before their first look.
const DOUBT: Duration = Duration::from_secs(2);
/// A look that nobody needs any more is forgotten after this time.
const KEPT: Duration = Duration::from_secs(10);
/// The number of attempts in which every replica of a shard is asked once.
const ROUND: usize = 3;

/// The state of each stream's requests for its leaders, which the module's header calls looks.
#[derive(Default)]
pub(crate) struct Looks {
    streams: Mutex<HashMap<StreamName, Look>>,
    /// The unresponsive node that was most recently found replaced as a shard's leader, and when
    /// that was found.
    replaced: watch::Sender<Option<(NodeId, Instant)>>,
    /// A lock that allows only one request at a time to ask where a shard has moved.
    learning: tokio::sync::Mutex<()>,
}

struct Look {
    /// When the next look is due.
    next: Instant,
    /// How many looks have begun. This number selects the replica to ask, so that successive looks
    /// ask each in turn.
    count: usize,
    /// The start time of the last completed look.
    begun: Instant,
    /// The leaders that the asked node knew; empty if it gave no response.
    leaders: HashMap<GroupId, NodeId>,
}

/// Waits until another replica says that the shard is led by a node other than `silent`.
pub(crate) async fn successor_of(
    client: &Client,
    stream: &StreamDescription,
    shard: &Shard,
    silent: NodeId,
) -> NodeId {
    let asked = Instant::now();
    // A node that has joined in place of `silent` has the same address, so the request has already
    // gone to it. It does not count as another node.
    let current = |node| client.connections().current(node);
    let is_other = |node: &NodeId| current(*node) != current(silent);
    let mut others: Vec<NodeId> = client.replicas(shard).into_iter().filter(is_other).collect();
    others.sort_unstable();
    if others.is_empty() {
        return std::future::pending().await;
    }

    client.looks().wait_for(silent).await;
    loop {
        if let Some((begun, count)) = client.looks().begin(&stream.name) {
            let other = client.node(others[count % others.len()]);
            let leaders = look_at(client, other, stream.name.to_string()).await;
            if leaders.get(&shard.group).is_some_and(is_other) {
                client.maps().replace_leader(silent, &leaders);
            }
            client.looks().end(&stream.name, begun, leaders);
        }

        // The look may be that of another request. It counts only if it began after this attempt.
        if let Some(leader) = client.looks().leader(&stream.name, shard.group, asked)
            && is_other(&leader)
        {
            client.looks().found_replaced(silent);
            return leader;
        }
        sleep(PAUSE_MIN).await;
    }
}

/// Fetches the shard's current replicas if a failed attempt suggests that the shard has moved:
/// `error` names a leader that is not a known replica, or every replica has been asked. Only one
/// request at a time does this; the others keep trying the known replicas.
pub(crate) async fn follow_moves(
    client: &Client,
    stream: &StreamName,
    shard: &Shard,
    asked: Option<NodeId>,
    attempt: usize,
    error: &Error,
) {
    let connections = client.connections();
    let replicas = client.replicas(shard);
    let (responder, leader) = match error {
        Error::NotLeader { leader, .. } => {
            (asked.and_then(|node| connections.address_of(node)), *leader)
        }
        Error::Unavailable(_) | Error::Unreachable { .. } | Error::Unknown(_) => (None, None),
        _ => return,
    };

    let is_leader_unknown =
        leader.is_some_and(|leader| !replicas.contains(&connections.current(leader)));
    let has_asked_all_replicas = attempt % ROUND == ROUND - 1;
    let address = if is_leader_unknown && responder.is_some() {
        // The node that named this leader has newer metadata than the client.
        responder
    } else if is_leader_unknown || has_asked_all_replicas {
        // Also ask nodes that are not known as replicas, because the known replicas may all be
        // gone.
        let tried =
            Vec::from_iter(replicas.iter().filter_map(|node| connections.address_of(*node)));
        let others = connections.addresses().into_iter().filter(|address| !tried.contains(address));
        let all = Vec::from_iter(responder.into_iter().chain(others));
        all.get(attempt / ROUND % all.len().max(1)).cloned()
    } else {
        None
    };

    if let Some(address) = address
        && let Ok(_learning) = client.looks().learning.try_lock()
    {
        look_at(client, connections.stub(&address).ok(), stream.to_string()).await;
    }
}

impl Looks {
    /// Gives `node` time to respond before the first look. The wait is shorter if `node` was
    /// recently found replaced.
    async fn wait_for(&self, node: NodeId) {
        sleep(PAUSE_MIN).await;
        let mut replaced = self.replaced.subscribe();
        let doubted = replaced
            .wait_for(|last| last.is_some_and(|(it, at)| it == node && at.elapsed() < DOUBT));
        let _ = timeout(SILENCE - PAUSE_MIN, doubted).await;
    }

    fn found_replaced(&self, node: NodeId) {
        self.replaced.send_replace(Some((node, Instant::now())));
    }

    /// Returns the current time and the number of the look if the caller should start one. If the
    /// caller never completes it, another request takes over after the timeout.
    fn begin(&self, stream: &StreamName) -> Option<(Instant, usize)> {
        let now = Instant::now();
        let mut streams = self.streams.lock();
        if streams.get(stream).is_some_and(|look| now < look.next) {
            return None;
        }
        streams.retain(|_, look| now < look.next + KEPT);
        let none = || Look { next: now, count: 0, begun: now, leaders: HashMap::new() };
        let look = streams.entry(stream.clone()).or_insert_with(none);
        look.next = now + LOOK_TIMEOUT;
        look.count = look.count.wrapping_add(1);
        Some((now, look.count))
    }

    fn end(&self, stream: &StreamName, begun: Instant, leaders: HashMap<GroupId, NodeId>) {
        let now = Instant::now();
        let next = now + ((now - begun) * PAUSE_TIMES).clamp(PAUSE_MIN, LOOK_TIMEOUT);
        if let Some(look) = self.streams.lock().get_mut(stream).filter(|look| look.begun <= begun) {
            look.next = next;
            look.begun = begun;
            look.leaders = leaders;
        }
    }

    /// The leader according to a look that began after `since`.
    fn leader(&self, stream: &StreamName, group: GroupId, since: Instant) -> Option<NodeId> {
        let streams = self.streams.lock();
        let look = streams.get(stream).filter(|look| look.begun > since)?;
        look.leaders.get(&group).copied()
    }
}

/// The leaders of a stream's shards as one node knows them. The client also learns the nodes and
/// the replicas.
pub(crate) async fn look_at(
    client: &Client,
    node: Option<Stub>,
    name: String,
) -> HashMap<GroupId, NodeId> {
    let request = wire::DescribeStreamRequest { name, ..Default::default() };
    let described = async {
        let answer = node?.describe_stream(request).await.ok()?.into_inner();
        client.connections().learn(&answer.nodes);
        answer.stream
    };
    let stream = timeout(LOOK_TIMEOUT, described).await.ok().flatten().unwrap_or_default();
    client.maps().set_replicas(&stream.shards);
    let led = stream.shards.into_iter().filter(|shard| shard.leader != 0);
    led.map(|shard| (GroupId(shard.group), NodeId(shard.leader))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn looks() -> (Looks, StreamName) {
        (Looks::default(), "orders".parse().expect("a name"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_found_replaced_gets_little_time_for_a_while() {
        let looks = Looks::default();
        let waited = async |node| {
            let asked = Instant::now();
            looks.wait_for(NodeId(node)).await;
            asked.elapsed()
        };
        let finding = async {
            sleep(SILENCE / 2).await;
            looks.found_replaced(NodeId(1));
        };
        assert_eq!(tokio::join!(waited(1), waited(2), finding), (SILENCE / 2, SILENCE, ()));
        assert_eq!(waited(1).await, PAUSE_MIN);
        sleep(DOUBT).await;
        assert_eq!(waited(1).await, SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn one_request_looks_for_all_and_old_looks_do_not_count() {
        let (looks, orders) = looks();
        let asked = Instant::now();
        sleep(SILENCE).await;
        let (begun, _) = looks.begin(&orders).expect("nobody looks");
        assert_eq!(looks.begin(&orders), None, "somebody looks already");
        looks.end(&orders, begun, HashMap::from([(GROUP, NodeId(2))]));
        assert_eq!(looks.leader(&orders, GROUP, asked), Some(NodeId(2)));
        assert_eq!(looks.leader(&orders, GroupId(8), asked), None);
        assert_eq!(looks.leader(&orders, GROUP, Instant::now()), None, "it is too old");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_stays_while_the_next_look_is_under_way() {
        let (looks, orders) = looks();
        let asked = Instant::now();
        sleep(SILENCE).await;
        let (begun, _) = looks.begin(&orders).expect("nobody looks");
        looks.end(&orders, begun, HashMap::from([(GROUP, NodeId(2))]));
        sleep(PAUSE_MIN).await;
        looks.begin(&orders).expect("the pause is over");
        assert_eq!(looks.leader(&orders, GROUP, asked), Some(NodeId(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_look_earns_a_long_pause_and_an_abandoned_one_is_taken_over() {
        let (looks, orders) = looks();
        let (begun, _) = looks.begin(&orders).expect("nobody looks");
        sleep(PAUSE_MIN).await;
        looks.end(&orders, begun, HashMap::new());
        sleep(PAUSE_MIN * (PAUSE_TIMES - 1)).await;
        assert_eq!(looks.begin(&orders), None);
        sleep(PAUSE_MIN).await;
        let (_, count) = looks.begin(&orders).expect("the pause is over");
        sleep(LOOK_TIMEOUT).await;
        let (_, next) = looks.begin(&orders).expect("the look was abandoned");
        assert_eq!(next, count + 1, "it asks the next replica");
    }
}
