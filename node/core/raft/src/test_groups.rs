//! The groups of a node that is a cluster by itself, for the unit tests of the crates above.

use std::sync::Arc;
use std::time::Duration;

use tristream_base::disk::SimulatedDisk;
use tristream_base::entropy::OsEntropy;
use tristream_base::members::{Member, Members};
use tristream_base::metrics::Metrics;
use tristream_base::net::{MemoryNet, Net, Peers};
use tristream_base::tasks::Tasks;
use tristream_log::{self as log, Log};
use tristream_proto::domain::NodeId;

use crate::config::Config;
use crate::groups::Groups;

/// Node 1, with its log open and no group yet.
pub struct Alone {
    pub log: Log,
    pub groups: Groups,
    pub members: Members,
    pub tasks: Tasks,
    pub metrics: Arc<Metrics>,
}

impl Alone {
    /// Elections take four to six times `heartbeat_ms`.
    pub async fn start(disk: SimulatedDisk, config: log::Config, heartbeat_ms: u64) -> Alone {
        let tasks = Tasks::new();
        let metrics = Arc::new(Metrics::new());
        let disk = Arc::new(disk);
        let entropy = Arc::new(OsEntropy);
        let log = Log::open(config, disk, entropy, tasks.clone(), metrics.clone());
        let log = log.await.expect("the log opens");

        let me = Member {
            node: NodeId(1),
            name: "az-a".to_owned(),
            az: "az-a".to_owned(),
            peer: "127.0.0.1:1".to_owned(),
            kinesis: String::new(),
        };
        let members = Members {
            cluster: "c".to_owned(),
            me: me.node,
            members: vec![me],
            ..Members::default()
        };
        let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
        let peers = Peers::new(&net, &members).expect("peers");

        let heartbeat = Duration::from_millis(heartbeat_ms);
        let config = Config {
            heartbeat,
            election_timeout_min: heartbeat * 4,
            election_timeout_max: heartbeat * 6,
        };
        let groups =
            Groups::new(&config, log.clone(), &peers, &OsEntropy, tasks.clone(), metrics.clone());
        Alone { log, groups: groups.expect("groups"), members, tasks, metrics }
    }
}
