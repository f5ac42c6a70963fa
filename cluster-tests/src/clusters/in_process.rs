//! Three or more nodes in one process, each with a disk and links that a test can break.
//!
//! Owns starting, stopping, crashing and restarting single nodes, their disks, and the links
//! between them. Each node has a tokio runtime of its own, so a crash ends all of its tasks at any
//! await. Must not know what a test checks.
//!
//! | part | file |
//! |---|---|
//! | links that a test cuts, freezes and heals | `in_process/wires.rs` |
//! | host names that a test points and slows down | `in_process/names.rs` |
//! | writers, and the outcome of each put | `in_process/load.rs` |
//! | reads a stream from one node and judges it | `in_process/reading.rs` |
//! | named points at which a node is held | `in_process/stops.rs` |
//! | wall clocks that a test sets | `in_process/clocks.rs` |

pub mod clocks;
pub mod load;
pub mod names;
pub mod reading;
pub mod stops;
pub mod wires;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tristream_base::disk::{Disk, RealDisk, SimulatedDisk};
use tristream_base::entropy::OsEntropy;
use tristream_base::world::World;
use tristream_client::domain::StreamName;
use tristream_client::{Client, Options, StreamDescription, StreamStatus};
use tristream_server::config::{Config, NodeAddress};
use tristream_server::node::{self, Node};

use crate::clusters::admin;
pub use crate::clusters::admin::PATIENCE;
use clocks::WrongClock;
use stops::Stops;
use wires::Wires;

const ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];

/// What the nodes keep their data on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Directories of the operating system.
    Real,
    /// A disk in memory each, which can hold and fail syncs and lose power.
    Simulated,
}

/// Three nodes, and those that a test adds. Dropping it stops them hard.
pub struct Cluster {
    seats: Vec<Seat>,
    wires: Wires,
    stops: Stops,
    directory: tempfile::TempDir,
}

struct Seat {
    config: Config,
    disk: Option<SimulatedDisk>,
    clock: Arc<WrongClock>,
    running: Option<Running>,
    /// The ports on which the node last listened.
    ports: Vec<u16>,
}

struct Running {
    node: Arc<Node>,
    runtime: Runtime,
}

impl Cluster {
    /// Three new nodes that serve.
    pub async fn start(storage: Storage) -> anyhow::Result<Cluster> {
        Cluster::start_with(storage, |_| {}).await
    }

    /// Three new nodes that serve, with settings changed by `change`.
    pub async fn start_with(
        storage: Storage,
        change: impl Fn(&mut Config),
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(storage, change)?;
        for seat in 0..3 {
            cluster.run(seat).await?;
        }
        cluster.wait_ready(&[0, 1, 2]).await?;
        Ok(cluster)
    }

    /// Three seats without running nodes.
    pub fn prepare(storage: Storage, change: impl Fn(&mut Config)) -> anyhow::Result<Cluster> {
        let directory = tempfile::tempdir()?;
        let first = crate::clusters::ports::free(6, None)?;
        let nodes: Vec<NodeAddress> = (0..3)
            .map(|seat| NodeAddress {
                az: ZONES[usize::from(seat)].to_owned(),
                name: None,
                peer: format!("127.0.0.1:{}", first + seat),
                kinesis: format!("127.0.0.1:{}", first + 3 + seat),
            })
            .collect();
        let wires = Wires::new(nodes.iter().map(|node| node.peer.clone()).collect());
        let seat = |seat: usize| {
            let text = format!(
                "az = {:?}\ndata_dir = {:?}\nnodes = []\n",
                ZONES[seat],
                directory.path().join(ZONES[seat])
            );
            let mut config: Config = toml::from_str(&text)?;
            config.nodes = nodes.clone();
            // The free space of the machine's own disk must not matter.
            config.log.reserve_bytes = Some(0);
            change(&mut config);
            let disk = (storage == Storage::Simulated).then(SimulatedDisk::new);
            Ok(Seat { config, disk, clock: Arc::default(), running: None, ports: vec![] })
        };
        let seats = (0..3).map(seat).collect::<anyhow::Result<_>>()?;
        Ok(Cluster { seats, wires, stops: Stops::default(), directory })
    }

    /// Starts an additional node in the next zone, which the others have no address of. Returns its
    /// seat once it serves.
    pub async fn add(&mut self) -> anyhow::Result<usize> {
        let seat = self.seats.len();
        let port = crate::clusters::ports::free(2, None)?;
        let first = &self.seats[seat % 3];
        let mut config = first.config.clone();
        let name = format!("{}-{}", config.az, seat / 3 + 1);
        config.data_dir = self.directory.path().join(&name);
        config.join = true;
        config.name = Some(name);
        config.nodes.push(NodeAddress {
            az: config.az.clone(),
            name: config.name.clone(),
            peer: format!("127.0.0.1:{port}"),
            kinesis: format!("127.0.0.1:{}", port + 1),
        });
        let disk = first.disk.as_ref().map(|_| SimulatedDisk::new());
        self.seats.push(Seat { config, disk, clock: Arc::default(), running: None, ports: vec![] });
        self.run(seat).await?;
        self.wait_ready(&[seat]).await?;
        Ok(seat)
    }

    /// The links between the first three nodes.
    pub fn wires(&self) -> &Wires {
        &self.wires
    }

    /// The named points at which a node can be held.
    pub fn stops(&self) -> &Stops {
        &self.stops
    }

    /// The directory that holds the nodes' directories, where storage is real.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The node's data directory.
    pub fn data_dir(&self, seat: usize) -> PathBuf {
        self.seats[seat].config.data_dir.clone()
    }

    /// The node's settings.
    pub fn config(&self, seat: usize) -> &Config {
        &self.seats[seat].config
    }

    /// The settings with which the node starts next.
    pub fn config_mut(&mut self, seat: usize) -> &mut Config {
        &mut self.seats[seat].config
    }

    /// host:port of the node's HTTP port.
    pub fn kinesis(&self, seat: usize) -> &str {
        &self.seats[seat].config.own().kinesis
    }

    /// The node's simulated disk.
    pub fn disk(&self, seat: usize) -> &SimulatedDisk {
        self.seats[seat].disk.as_ref().expect("the storage is simulated")
    }

    /// The node's clock, which is right until a test sets it, and stays as it is when the node
    /// restarts.
    pub fn clock(&self, seat: usize) -> &WrongClock {
        &self.seats[seat].clock
    }

    /// Starts the node. Its ports are open when this returns, but it may not serve yet.
    pub async fn run(&mut self, seat: usize) -> anyhow::Result<()> {
        let world = self.world(seat);
        let at = &mut self.seats[seat];
        anyhow::ensure!(at.running.is_none(), "node {seat} runs already");
        for port in std::mem::take(&mut at.ports) {
            crate::clusters::ports::released(port).await;
        }
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            runtime.worker_threads(2).thread_name(at.config.name()).enable_all().build()?;
        let started = runtime
            .spawn(Node::start(at.config.clone(), world, node::Options::core_only()))
            .await?;
        match started {
            Ok(node) => {
                let addresses = [node.kinesis_addr(), node.peer_addr()].into_iter();
                at.ports = addresses.chain(node.tls_addr()).map(|it| it.port()).collect();
                at.running = Some(Running { node: Arc::new(node), runtime });
                Ok(())
            }
            Err(error) => {
                end(runtime).await?;
                Err(error)
            }
        }
    }

    fn world(&mut self, seat: usize) -> World {
        let at = &mut self.seats[seat];
        let disk: Arc<dyn Disk> = match &mut at.disk {
            Some(disk) => {
                *disk = disk.restarted();
                Arc::new(disk.clone())
            }
            None => Arc::new(RealDisk),
        };
        World {
            disk,
            net: Arc::new(self.wires.of(seat)),
            clock: at.clock.clone(),
            entropy: Arc::new(OsEntropy),
            failpoints: Arc::new(self.stops.of(seat)),
        }
    }

    /// The running node.
    pub fn node(&self, seat: usize) -> Arc<Node> {
        self.seats[seat].running.as_ref().expect("the node runs").node.clone()
    }

    /// Tasks of the running node that have not ended.
    pub fn tasks_alive(&self, seat: usize) -> usize {
        let running = self.seats[seat].running.as_ref().expect("the node runs");
        running.runtime.metrics().num_alive_tasks()
    }

    /// Waits until these nodes serve.
    pub async fn wait_ready(&self, seats: &[usize]) -> anyhow::Result<()> {
        for &seat in seats {
            let node = self.node(seat);
            let mut ready = node.readiness();
            let served = tokio::select! {
                served = tokio::time::timeout(PATIENCE, ready.wait_for(Result::is_ok)) => {
                    served.is_ok_and(|changed| changed.is_ok())
                }
                reason = node.failure() => bail!("node {seat} stopped itself: {reason}"),
            };
            if !served {
                bail!("node {seat} does not serve: {:?}", *node.readiness().borrow());
            }
        }
        Ok(())
    }

    /// Why the node stopped itself; an error when it does not within `PATIENCE`.
    pub async fn failure(&self, seat: usize) -> anyhow::Result<String> {
        let node = self.node(seat);
        let failed = tokio::time::timeout(PATIENCE, node.failure()).await;
        failed.with_context(|| format!("node {seat} goes on as if nothing had happened"))
    }

    /// Crashes the node: no task runs again and nothing is flushed, but everything written stays
    /// readable.
    pub async fn crash(&mut self, seat: usize) -> anyhow::Result<()> {
        if let Some(disk) = &self.seats[seat].disk {
            disk.process_crash();
        }
        self.bury(seat).await
    }

    /// Cuts the power of one node. `seed` decides which unsynced writes survive.
    pub async fn power_loss(&mut self, seat: usize, seed: u64) -> anyhow::Result<()> {
        self.disk(seat).power_loss(seed);
        self.bury(seat).await
    }

    /// Cuts the power of all nodes at once.
    pub async fn power_loss_everywhere(&mut self, seed: u64) -> anyhow::Result<()> {
        for seat in 0..self.seats.len() {
            self.disk(seat).power_loss(seed.wrapping_add(seat as u64));
        }
        for seat in 0..self.seats.len() {
            self.bury(seat).await?;
        }
        Ok(())
    }

    async fn bury(&mut self, seat: usize) -> anyhow::Result<()> {
        match self.seats[seat].running.take() {
            Some(Running { node, runtime }) => {
                drop(node);
                end(runtime).await
            }
            None => Ok(()),
        }
    }

    /// Crashes the node and destroys its data. It starts with `--join` next.
    pub async fn wipe(&mut self, seat: usize) -> anyhow::Result<()> {
        self.crash(seat).await?;
        let at = &mut self.seats[seat];
        at.config.join = true;
        match &mut at.disk {
            Some(disk) => *disk = SimulatedDisk::new(),
            None => std::fs::remove_dir_all(&at.config.data_dir)?,
        }
        Ok(())
    }

    /// Waits until the node votes in every group and keeps up with all of them, and returns its id.
    pub async fn wait_whole(&self, seat: usize) -> anyhow::Result<u64> {
        self.wait_ready(&[seat]).await?;
        let client = self.client(&[seat], Options::default())?;
        let until = Instant::now() + PATIENCE;
        let mut earlier = client.cluster_status().await?;
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let now = client.cluster_status().await?;
            let node = now.nodes[seat].id;
            match tristream_client::status::shortfall(&earlier, &now, node) {
                None => return Ok(node),
                Some(why) if Instant::now() > until => bail!("node {node} {why}: {:?}", now.moves),
                Some(_) => earlier = now,
            }
        }
    }

    /// Stops the node as SIGTERM does.
    pub async fn stop(&mut self, seat: usize) -> anyhow::Result<()> {
        let Some(Running { node, runtime }) = self.seats[seat].running.take() else {
            return Ok(());
        };
        let node = Arc::into_inner(node).context("a task still holds the node")?;
        let stopping = runtime.spawn(node.shutdown());
        let stopped = tokio::time::timeout(PATIENCE, stopping).await;
        stopped.with_context(|| format!("node {seat} does not stop"))??;
        end(runtime).await
    }

    /// A client that knows these nodes, and learns of the others.
    pub fn client(&self, seats: &[usize], options: Options) -> anyhow::Result<Client> {
        let addresses = seats.iter().map(|&seat| self.seats[seat].config.own().peer.clone());
        Ok(Client::connect(addresses, options)?)
    }

    /// A new stream, when it takes records.
    pub async fn create_stream(
        &self,
        name: &str,
        shards: u32,
    ) -> anyhow::Result<StreamDescription> {
        let name: StreamName = name.parse()?;
        let client = self.client(&[0, 1, 2], Options::default())?;
        client.create_stream(&name, Some(shards)).await?;
        self.wait_active(name.as_str()).await
    }

    /// The stream, once it is active and each of its open shards is led.
    pub async fn wait_active(&self, name: &str) -> anyhow::Result<StreamDescription> {
        let name: StreamName = name.parse()?;
        let client = self.client(&[0, 1, 2], Options::default())?;
        admin::wait(&format!("{name} to be active"), PATIENCE, async || {
            let stream = client.describe_stream(&name).await?;
            let has_leaders = (stream.map.shards().iter().zip(&stream.leaders))
                .all(|(shard, leader)| leader.is_some() || !shard.is_open());
            ensure!(stream.status == StreamStatus::Active && has_leaders, "{stream:?}");
            Ok(Some(StreamDescription::clone(&stream)))
        })
        .await
    }

    /// Which seat leads the stream's first open shard, as far as `asked` knows.
    pub async fn leader(&self, asked: &[usize], name: &str) -> anyhow::Result<usize> {
        let name: StreamName = name.parse()?;
        let client = self.client(asked, Options::default())?;
        admin::wait(&format!("a leader of {name}"), PATIENCE, async || {
            let stream = client.describe_stream(&name).await?;
            let open = stream.map.shards().iter().position(|shard| shard.is_open());
            let node = open.and_then(|open| stream.leaders.get(open)?.as_ref());
            let node = node.with_context(|| format!("{stream:?}"))?;
            // The status lists the nodes by AZ, and the seats are in that order.
            Ok(client.cluster_status().await?.nodes.iter().position(|known| known.id == node.0))
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for seat in &mut self.seats {
            if let Some(Running { runtime, .. }) = seat.running.take() {
                runtime.shutdown_background();
            }
        }
    }
}

/// Ends a runtime with everything on it.
async fn end(runtime: Runtime) -> anyhow::Result<()> {
    let ending = move || runtime.shutdown_timeout(Duration::from_secs(10));
    tokio::task::spawn_blocking(ending).await.context("a runtime that ends")
}

/// Waits until `holds` says yes; an error that names `what` when it does not within `PATIENCE`.
pub async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) -> anyhow::Result<()> {
    let what = format!("the condition that {what}");
    admin::wait(&what, PATIENCE, async || Ok(holds().await.then_some(()))).await
}
