//! `Transport`: the streams to every peer, and what this node has learned over them.
//!
//! Invariant: a pulse never waits behind the messages of groups, and neither the metadata nor live
//! entries wait behind a backlog. Must not know openraft.

use std::sync::Arc;
use std::time::Duration;

use tonic::transport::Channel;
use tristream_base::disk::FreeSpace;
use tristream_base::members::{Member, PerPeer, Roster};
use tristream_base::net::Peers;
use tristream_base::planted;
use tristream_base::tasks::Tasks;
use tristream_base::warnings::Warnings;
use tristream_base::witness::Witness;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::pipeline::Lag;
use super::retry_backlog::RetryBacklog;
use crate::health::Thresholds;
use crate::health::claims::Claims;
use crate::health::peer_liveness::Liveness;
use crate::replication::ack_tracker::AckTracker;
use crate::replication::ballots::Ballots;
use crate::replication::begun_transfers::Transfers;
use crate::replication::divergence::Diverged;
use crate::replication::intake::Intake;
use crate::replication::lost_entries_alarm::Acknowledgments;
use crate::replication::peer_stream::{FORMAT, Lane, PeerStream, Session};

/// The connections to all peers, shared by all groups of the node.
pub(crate) struct Transport {
    pub(super) cluster: String,
    pub(crate) me: NodeId,
    pub(super) peers: PerPeer<Link>,
    /// For how long a follower without readers may remain unaware of a commit.
    pub(super) commit_delay: Duration,
    pub(crate) roster: Roster,
    pub(crate) witness: Witness,
    pub(crate) intake: Intake,
    pub(crate) ballots: Ballots,
    pub(crate) transfers: Transfers,
    pub(crate) diverged: Diverged,
    pub(crate) liveness: Liveness,
    pub(crate) channels: Peers,
    pub(crate) claims: Claims,
    pub(crate) ack_tracker: Arc<AckTracker>,
    pub(crate) room: FreeSpace,
}

/// The connections to one peer: `bulk` carries large messages, so that small ones on `control` need
/// not wait.
pub(super) struct Link {
    /// The entries of the metadata and the tables. They use the connection for requests, which no
    /// shard's entries or snapshots fill.
    urgent: PeerStream,
    live: PeerStream,
    /// The entries of shards that are catching up, on a connection of their own.
    catching_up: PeerStream,
    /// Shares that connection, whose streams take turns, so that a short backlog does not wait for
    /// all long ones.
    nearly_live: PeerStream,
    pub(super) heartbeats: PeerStream,
    pub(super) control: Channel,
    pub(super) bulk: Channel,
    pub(super) acknowledgments: Acknowledgments,
    pub(super) backlog: RetryBacklog,
    pub(super) votes: PeerStream,
    pulses: PeerStream,
}

impl Link {
    /// Begins a session for the entries of `group`.
    pub(super) async fn session(&self, group: GroupId, lag: Lag) -> Result<Session, String> {
        let stream = match lag {
            _ if planted!(BacklogBlocks) => &self.live,
            _ if !group.is_shard() => &self.urgent,
            Lag::None => &self.live,
            Lag::Short => &self.nearly_live,
            Lag::Long => &self.catching_up,
        };
        stream.session(group.0).await
    }
}

/// What the streams to every peer are made of.
struct StreamParts {
    peers: Peers,
    hello: wire::Hello,
    room: FreeSpace,
    ack_tracker: Arc<AckTracker>,
    tasks: Tasks,
}

impl StreamParts {
    fn link_to(&self, peer: &Member) -> Option<Link> {
        let node = peer.node;
        let bulk = self.peers.bulk(node)?;
        let control = self.peers.control(node)?;

        Some(Link {
            urgent: self.stream(Lane::Entries, node, self.peers.requests(node)?),
            live: self.stream(Lane::Entries, node, bulk.clone()),
            catching_up: self.stream(Lane::Entries, node, self.peers.backlog(node)?),
            nearly_live: self.stream(Lane::Entries, node, self.peers.backlog(node)?),
            heartbeats: self.stream(Lane::Heartbeats, node, control.clone()),
            votes: self.stream(Lane::Heartbeats, node, control.clone()),
            pulses: self.stream(Lane::Heartbeats, node, control.clone()),
            control,
            bulk,
            acknowledgments: Acknowledgments::new(node, &peer.name),
            backlog: RetryBacklog::new(),
        })
    }

    fn stream(&self, lane: Lane, to: NodeId, channel: Channel) -> PeerStream {
        let hello = wire::Hello { to: to.0, ..self.hello.clone() };
        PeerStream::new(
            lane,
            to,
            channel,
            hello,
            self.room.clone(),
            self.ack_tracker.clone(),
            self.tasks.clone(),
        )
    }
}

impl Transport {
    /// Reaches no peer.
    #[cfg(test)]
    pub(crate) fn nowhere() -> Transport {
        let net: Arc<dyn tristream_base::net::Net> = Arc::new(tristream_base::net::TcpNet);
        let peers = Peers::new(&net, &Default::default()).expect("there is no address");
        Transport::new(
            &peers,
            0,
            Thresholds::usual(),
            Duration::ZERO,
            &FreeSpace::new(),
            &Tasks::new(),
        )
    }

    pub(crate) fn new(
        peers: &Peers,
        incarnation: u64,
        limits: Thresholds,
        commit_delay: Duration,
        room: &FreeSpace,
        tasks: &Tasks,
    ) -> Self {
        let roster = peers.roster().clone();
        let witness = peers.witness().clone();
        let cluster = roster.now().cluster.clone();
        let me = roster.now().me;
        let ack_tracker = AckTracker::start(&roster, tasks);
        let hello = wire::Hello {
            cluster: cluster.clone(),
            node: me.0,
            incarnation,
            format: FORMAT,
            to: 0,
        };
        let streams = StreamParts {
            peers: peers.clone(),
            hello,
            room: room.clone(),
            ack_tracker: ack_tracker.clone(),
            tasks: tasks.clone(),
        };

        Transport {
            cluster,
            me,
            peers: PerPeer::new(&roster, move |peer| streams.link_to(peer)),
            commit_delay,
            ballots: Ballots::default(),
            transfers: Transfers::default(),
            diverged: Diverged::default(),
            liveness: Liveness::new(&roster, limits),
            channels: peers.clone(),
            roster,
            witness,
            intake: Intake::default(),
            claims: Claims::new(incarnation),
            ack_tracker,
            room: room.clone(),
        }
    }

    /// Sends a pulse, and waits for the response.
    pub(crate) async fn pulse(
        &self,
        to: NodeId,
        pulse: wire::Pulse,
    ) -> Result<wire::AppendAnswer, String> {
        let link = self.peers.get(to).ok_or("no such peer")?;
        link.pulses.ask(wire::ReplicateFrame { pulse: Some(pulse), ..Default::default() }).await
    }

    /// Asks the peer `from` to time its link to the node `to`, for at most `within`.
    pub(crate) async fn test_link(
        &self,
        from: NodeId,
        to: NodeId,
        within: Duration,
    ) -> Option<wire::AppendAnswer> {
        let test_micros_max = within.as_micros().max(1) as u64;
        let frame =
            wire::ReplicateFrame { test_link_to: to.0, test_micros_max, ..Default::default() };
        self.peers.get(from)?.votes.ask(frame).await.ok()
    }

    /// Asks a peer for a sample of its replica. Concurrent requests share a write, and each is
    /// answered when it is ready.
    pub(crate) async fn sample(&self, from: NodeId, group: GroupId) -> Option<wire::AppendAnswer> {
        let frame =
            wire::ReplicateFrame { group: group.0, asks_for_sample: true, ..Default::default() };
        self.peers.get(from)?.heartbeats.ask(frame).await.ok()
    }

    pub(crate) fn backlog(&self, with: NodeId) -> Option<&RetryBacklog> {
        self.peers.get(with).map(|link| &link.backlog)
    }

    /// The groups whose requests fail at a peer that responds pulses.
    pub(crate) fn failing(&self) -> impl Iterator<Item = GroupId> {
        let responding = self.liveness.iter().filter(|(_, peer)| peer.health().responds);
        responding.filter_map(|(node, _)| self.backlog(node)).flat_map(RetryBacklog::failing)
    }

    pub(crate) fn forget_acknowledgments(&self, of: NodeId, group: GroupId) {
        self.peers.get(of).inspect(|link| link.acknowledgments.forget(group));
    }

    pub(crate) fn forget_closed(&self, is_open: impl Fn(GroupId) -> bool) {
        self.peers.iter().for_each(|(_, link)| link.backlog.retain(&is_open));
        self.ack_tracker.retain(&is_open);
    }

    /// How many peers have lost acknowledged entries in the groups that this node leads. Warns
    /// about each of them, and forgets what the peers acknowledged in all other groups.
    pub(crate) fn peers_with_lost_entries(
        &self,
        is_leader_of: impl Fn(GroupId) -> bool,
        warnings: &Warnings,
    ) -> usize {
        self.peers
            .iter()
            .filter(|(_, link)| link.acknowledgments.review(&is_leader_of, warnings))
            .count()
    }
}
