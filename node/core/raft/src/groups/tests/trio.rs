//! A group on three nodes that collects words, and the faults that tests impose on it.

use super::peer_port::{Line, PeerPort};
use super::*;
use crate::Inbound;
use crate::testing::serve;

/// Collects words. Whatever it has applied may be purged, unless it is retained.
#[derive(Default)]
pub(super) struct Words {
    words: Vec<String>,
    applied: Option<u64>,
    /// Bytes by which a checkpoint is longer than it needs to be.
    pub(super) padding: usize,
    /// The first entry that must not be purged.
    pub(super) retained_from: Option<u64>,
}

impl Machine for Words {
    type Reply = ();

    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<(), MachineError> {
        self.words.push(String::from_utf8_lossy(command).into_owned());
        self.advance(at);
        Ok(())
    }

    fn is_for_readers(command: &Bytes) -> bool {
        command == "for readers"
    }

    fn advance(&mut self, at: EntryId) {
        self.applied = Some(at.index);
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        let applied = self.applied.unwrap_or(0);
        let padding = "\0".repeat(self.padding);
        Ok(format!("{applied}|collected:{}|{padding}", self.words.join(",")).into())
    }

    fn restore(&mut self, from: Bytes) -> Result<(), MachineError> {
        let text = String::from_utf8_lossy(&from).into_owned();
        let parts = text.split_once("|collected:");
        let (applied, words) = parts.ok_or_else(|| MachineError("no words".to_owned()))?;
        let (words, padding) = words.split_once('|').unwrap_or((words, ""));
        self.applied = applied.parse().ok();
        self.padding = padding.len();
        self.words = words.split_terminator(',').map(str::to_owned).collect();
        Ok(())
    }

    fn purgeable(&self) -> Option<u64> {
        self.retained_from.map_or(self.applied, |first| self.applied.min(first.checked_sub(1)))
    }

    fn initial(&self) -> Option<Words> {
        Some(Words::default())
    }
}

const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A node's disk and address, which survive a restart.
pub(super) struct Seat {
    pub(super) disk: SimulatedDisk,
    inbound: watch::Sender<Option<Inbound>>,
    line: watch::Sender<Line>,
    members: Members,
    net: Arc<MemoryNet>,
}

pub(super) struct Running {
    pub(super) groups: Groups,
    tasks: Tasks,
}

impl Running {
    /// How many entries this node has replaced with a peer's copy.
    pub(super) fn repaired_entries(&self) -> u64 {
        let metrics = self.groups.inner.metrics.encode();
        let value = |line: &str| line.split_once("log_repaired_entries_total ")?.1.parse().ok();
        metrics.lines().find_map(value).expect("the metric")
    }

    /// How many of the others lack what they had acknowledged to this node.
    pub(super) fn peers_with_lost_entries(&self) -> usize {
        self.groups.inner.transport.peers_with_lost_entries(|_| true, self.groups.warnings())
    }
}

/// The seats of the nodes 1, 2 and so on. A fourth node is in the zone of the third.
pub(super) async fn seats(count: u64) -> Vec<Seat> {
    let mut seats = Vec::new();
    let mut members = Vec::new();
    let net = Arc::new(MemoryNet::default());
    for node in (1..=count).map(NodeId) {
        let name = format!("az-{node}");
        let az = format!("az-{}", node.min(NodeId(3)));
        let peer = format!("{name}:1");
        let (inbound, now) = watch::channel(None);
        let (line, line_now) = watch::channel(Line::default());
        serve(&net, &peer, PeerPort { inbound: now, line: line_now }).await;
        members.push(Member { node, name, az, peer, kinesis: String::new() });
        let members = Members {
            cluster: "c".to_owned(),
            me: node,
            members: Vec::new(),
            ..Members::default()
        };
        seats.push(Seat { disk: SimulatedDisk::new(), inbound, line, members, net: net.clone() });
    }
    seats.iter_mut().for_each(|seat| seat.members.members = members.clone());
    seats
}

impl Seat {
    pub(super) async fn run(&self) -> Running {
        let tasks = Tasks::new();
        let groups = groups_of(&self.disk, self.net.clone(), &self.members, &tasks).await;
        self.inbound.send_replace(Some(Inbound::new(groups.clone(), "c".to_owned())));
        Running { groups, tasks }
    }

    pub(super) async fn stop(&mut self, running: Running) {
        running.groups.close_all().await;
        self.inbound.send_replace(None);
        running.groups.inner.log.close().await.expect("closes");
        running.tasks.shutdown().await;
        self.disk = self.disk.restarted();
    }
}

pub(super) async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

async fn leader(groups: &[Group<Words>]) -> &Group<Words> {
    loop {
        if let Some(leader) = groups.iter().find(|group| group.watch_leader().borrow().ready_here) {
            return leader;
        }
        pause().await;
    }
}

/// The leader among these replicas, and the end of its log, confirmed by a majority.
pub(super) async fn tip(groups: &[Group<Words>]) -> (&Group<Words>, u64) {
    loop {
        let leader = leader(groups).await;
        if let Ok(tip) = leader.read_barrier(LONG).await {
            return (leader, tip);
        }
        pause().await;
    }
}

/// Proposes a word to the leader among these replicas until it is applied, once.
async fn put(groups: &[Group<Words>], word: &str) {
    loop {
        let proposed = leader(groups).await.propose(word.to_owned().into(), None).await;
        match proposed.expect("taken").await {
            Ok(_) => return,
            // It has just transferred its leadership, or has not heard from a quorum for a while.
            // The proposal had no effect.
            Err(ProposeError::NotLeader { .. } | ProposeError::Unavailable(_)) => pause().await,
            Err(ProposeError::Unknown(_)) => {
                let (leader, tip) = tip(groups).await;
                leader.applied().wait_for(|applied| *applied >= Some(tip)).await.expect("open");
                if leader.inspect(|machine| machine.words.iter().any(|known| known == word)) {
                    return;
                }
            }
        }
    }
}

/// Proposes words to the leader among these replicas, and waits until each replica has all.
pub(super) async fn collect(groups: &[Group<Words>], words: std::ops::Range<u32>) {
    for word in words.clone() {
        put(groups, &format!("word {word:03}")).await;
    }
    for group in groups {
        has(group, words.end).await;
    }
}

async fn has(group: &Group<Words>, words: u32) {
    let all: Vec<String> = (0..words).map(|word| format!("word {word:03}")).collect();
    while group.inspect(|machine| machine.words != all) {
        pause().await;
    }
}

pub(super) async fn purge(group: &Group<Words>) {
    group.checkpoint().await.expect("taken");
    while group.purged() < group.checkpointed() {
        group.purge_trimmed(LONG).await.expect("open");
        pause().await;
    }
}

/// A group on three nodes.
pub(super) struct Trio {
    pub(super) id: GroupId,
    pub(super) seats: Vec<Seat>,
    pub(super) running: Vec<Running>,
    pub(super) groups: Vec<Group<Words>>,
}

impl Trio {
    pub(super) async fn open(id: GroupId) -> Trio {
        Trio::open_at_seats(id, seats(3).await).await
    }

    /// Starts the nodes of the first three seats.
    pub(super) async fn open_at_seats(id: GroupId, seats: Vec<Seat>) -> Trio {
        let running = Vec::new();
        let groups = Vec::new();
        let mut trio = Trio { id, seats, running, groups };
        for node in 0..3 {
            trio.start(node).await.expect("opens");
        }
        trio
    }

    /// Starts this node. The nodes before it must run, and those after it must not.
    pub(super) async fn start(&mut self, node: usize) -> anyhow::Result<()> {
        assert_eq!((self.running.len(), self.groups.len()), (node, node));
        self.running.push(self.seats[node].run().await);
        self.groups.push(self.open_at(node).await?);
        Ok(())
    }

    pub(super) async fn open_at(&self, node: usize) -> anyhow::Result<Group<Words>> {
        self.running[node].groups.open(self.id, Words::default(), &FOUNDERS).await
    }

    /// Stops the last node.
    pub(super) async fn stop(&mut self) {
        self.groups.pop();
        let last = self.running.pop().expect("somebody runs");
        self.seats[self.running.len()].stop(last).await;
    }

    /// Sets whether this node receives entries. Heartbeats and votes always pass.
    pub(super) fn hold_entries(&self, node: usize, are_held: bool) {
        self.change_line(node, |line| line.holds_entries = are_held);
    }

    /// How many appends, with entries or without, have reached the nodes.
    pub(super) fn appends(&self) -> u64 {
        self.seats
            .iter()
            .map(|seat| seat.line.borrow().appends.load(atomic::Ordering::Relaxed))
            .sum()
    }

    /// Changes what this node's port withholds.
    pub(super) fn change_line(&self, node: usize, change: impl FnOnce(&mut Line)) {
        self.seats[node].line.send_modify(change);
    }

    /// Proposes words, and waits until each running node has all. No node may appear to have lost
    /// acknowledged entries.
    pub(super) async fn collect(&self, words: std::ops::Range<u32>) {
        collect(&self.groups, words).await;
        for node in &self.running {
            assert_eq!(node.peers_with_lost_entries(), 0);
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.groups[0].watch_leader().borrow().leader
    }

    pub(super) async fn led_by(&self, to: NodeId) {
        let chosen = self.groups.iter().find(|group| group.inner.me == to).expect("runs");
        while chosen.watch_leader().borrow().leader != Some(to) {
            let is_another = |node: &&Running| node.groups.inner.me != to;
            for node in self.running.iter().filter(is_another) {
                // Only the leader's counts; it may not have got so far.
                let _ = node.groups.transfer_leadership(self.id, to).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops the third node, whose log then has 16 words that a checkpoint covers.
    pub(super) async fn third_restarts(&mut self) {
        self.collect(0..16).await;
        // It does not read the entries that the checkpoint covers when it opens.
        self.groups[2].checkpoint().await.expect("taken");
        self.stop().await;
    }

    pub(super) async fn others_purge(&self) {
        purge(&self.groups[0]).await;
        purge(&self.groups[1]).await;
    }

    pub(super) async fn words_rot_on_the_third(&self) {
        for word in 0..16 {
            corrupt(&self.seats[2].disk, &format!("word {word:03}")).await;
        }
    }

    /// Waits until the third node has read a damaged entry by itself.
    pub(super) async fn third_meets_damage(&self) {
        while !self.groups[2].inner.log.is_damaged() {
            pause().await;
        }
    }

    /// Reads the third node's log as a scrubber does.
    pub(super) async fn third_notices(&self) {
        let log = &self.groups[2].inner.log;
        for index in 0..16 {
            // Fails at the damaged entries.
            let _ = log.read(index..index + 1, 1).await;
        }
        assert!(log.is_damaged());
    }
}

pub(super) async fn in_time(test: impl Future<Output = ()>) {
    tokio::time::timeout(LONG, test).await.expect("in time");
}
