//! What the console shows of a cluster, and what its buttons do.
//!
//! Invariants: looking proposes nothing and asks for no read barrier, so idle groups stay idle
//! (except to count queues and to check a reshard); a picture of the cluster does not wait for a
//! node that is away; while nobody looks, only the `recorder` runs; an order takes effect once for
//! each `click`. Must not know who may ask, or how things are drawn.
//!
//! ```text
//!  recorder --a sample every 5 s--> hour <--their samples--.
//!                                                          |
//!  cluster <-- report (this node's) + peers (the reports of the others, by their HTTP ports, which faults spare)
//!  stream, records <-- a replica of each shard               stream_buttons, faults --> router, the nodes' faults
//!  log_tail <-- the log of one replica                       probe --> one replica, by its node's HTTP port
//!  family <-- log_tail, labels and votes of related shards
//! ```
//!
//! Responses refer to a node by its place among the members. They call it a zone, as older releases
//! do.

mod backwards;
mod click;
mod cluster;
mod compose;
mod error;
mod explanation;
mod family;
mod faults;
mod gaps;
mod hour;
mod labels;
mod latest;
mod log_tail;
mod own_faults;
pub mod page;
mod peers;
mod probe;
mod queues;
mod recorder;
mod records;
mod report;
mod sample;
mod stream;
mod stream_buttons;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tristream_base::clock::Clock;
use tristream_base::faults::{Faults, Halted, Processes};
use tristream_base::members::{Member, NODES_MAX};
use tristream_base::metrics::Metrics;
use tristream_base::net::Net;
use tristream_base::tasks::Tasks;
use tristream_log::Log;
use tristream_operations::Handles;
use tristream_proto::domain::{GroupId, NodeId, StreamName};
use tristream_proto::wire::ArchiveStatus;
use tristream_raft::Groups;
use tristream_router::{self as router};
use tristream_services::access::Guard;
use tristream_state::metadata::Stream;

pub use click::Click;
pub use error::{Cause, Error};
pub use family::Family;
pub use faults::{FaultOrder, FaultRight};
pub use gaps::Gap;
pub use own_faults::{FaultChange, OwnFaults};
pub use probe::Probe;
pub use records::{Search, Shards};
pub use stream_buttons::Change;

/// What the console looks at.
pub struct Parts {
    /// Streams, shards and the other nodes.
    pub handles: Arc<Handles>,
    /// The Raft groups of this node.
    pub groups: Groups,
    /// Knows what is damaged.
    pub log: Log,
    /// Counts puts.
    pub metrics: Arc<Metrics>,
    /// The clock without faults. It dates samples and signatures, so that those of all nodes agree.
    pub clock: Arc<dyn Clock>,
    /// The net as clients have it, without faults.
    pub net: Arc<dyn Net>,
    /// `None` unless the node allows faults.
    pub faults: Option<Faults>,
    /// Set where the nodes can be paused and killed.
    pub processes: Arc<OnceLock<Box<dyn Processes>>>,
    /// Has the secret with which this node signs its requests to the others.
    pub guard: Arc<Guard>,
    /// The node's tasks.
    pub tasks: Tasks,
}

/// The console of one node.
pub struct Console {
    parts: Parts,
    hour: Mutex<hour::Hour>,
    /// What came into shards at this node during the newest sample.
    loads: Mutex<BTreeMap<GroupId, sample::Load>>,
    probes: Mutex<probe::Recent>,
    own_faults: Option<Arc<OwnFaults>>,
    labels: Arc<labels::Labels>,
    archive: latest::Latest<Option<ArchiveStatus>>,
    halts: [latest::Latest<Option<Halted>>; NODES_MAX],
    pings: [latest::Latest<report::Ping>; NODES_MAX],
    reports: [latest::Latest<Option<Arc<report::Report>>>; NODES_MAX],
}

impl Console {
    /// Begins to take samples.
    pub fn start(parts: Parts) -> Arc<Console> {
        let own_faults = parts.faults.clone().map(|it| OwnFaults::new(it, parts.tasks.clone()));
        let console = Arc::new(Console {
            hour: Mutex::new(hour::Hour::new(parts.clock.now())),
            loads: Mutex::default(),
            probes: Mutex::default(),
            own_faults: own_faults.map(Arc::new),
            labels: Arc::default(),
            archive: latest::Latest::default(),
            halts: std::array::from_fn(|_| Default::default()),
            pings: std::array::from_fn(|_| Default::default()),
            reports: std::array::from_fn(|_| Default::default()),
            parts,
        });
        console.parts.tasks.spawn_loop("console history", console.clone(), recorder::run);
        console
    }

    /// `None` unless the node allows faults.
    pub fn own_faults(&self) -> Option<&Arc<OwnFaults>> {
        self.own_faults.as_ref()
    }

    fn members(&self) -> Vec<Member> {
        self.parts.handles.router.members().members.clone()
    }

    /// The node at this place. It has no name or address if a node was removed a moment ago.
    fn member(&self, place: usize) -> Member {
        self.parts.handles.router.members().members.get(place).cloned().unwrap_or_default()
    }

    fn names(&self) -> Vec<String> {
        self.members().into_iter().map(|member| member.name).collect()
    }

    /// The place of this node.
    fn me(&self) -> usize {
        self.index_of(self.parts.groups.me()).unwrap_or_default()
    }

    /// The index of a node among the members.
    fn index_of(&self, node: NodeId) -> Option<usize> {
        self.zone_named(&self.parts.handles.router.members().get(node)?.name)
    }

    fn zone_named(&self, name: &str) -> Option<usize> {
        self.parts.handles.router.members().members.iter().position(|member| member.name == name)
    }

    /// The last hour, with a place for each current node.
    fn samples(&self) -> MutexGuard<'_, hour::Hour> {
        let mut hour = self.hour.lock();
        hour.arrange(self.names(), self.parts.clock.now());
        hour
    }

    /// The stream as this node knows it.
    fn known_stream(&self, name: &StreamName) -> Result<Arc<Stream>, router::Error> {
        let stream = self.parts.handles.router.view().streams.get(name).cloned();
        stream.ok_or_else(|| router::Error::StreamNotFound(name.clone()))
    }
}
