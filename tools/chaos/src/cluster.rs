//! The cluster under test: its nodes, their fault API, and waits for its recovery.
//!
//! Invariant: connecting changes nothing, and [`Cluster::connect`] succeeds only if every node
//! accepts faults from this caller.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::Method;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tristream_checker::history::{Census, Replica};
use tristream_checker::promises::three_copies_again::flaw;
use tristream_cli::backup::request_point;
use tristream_cli::own_halt::Life;
use tristream_cli::{endpoints, first_shortfall};
use tristream_client::domain::{Durability, GroupId, NodeId, ShardId, StreamName};
use tristream_client::wire::ClusterStatusResponse as Status;
use tristream_client::{Client, Options, StreamStatus};

use crate::port::{Health, Port, Response};

/// For each step of a recovery.
pub(crate) const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Between the two statuses that show whether replicas keep up.
const STATUS_PAUSE: Duration = Duration::from_millis(300);

/// A running cluster.
pub struct Cluster {
    pub(crate) client: Client,
    /// Sorted by zone and name.
    pub(crate) nodes: Vec<Node>,
    pub(crate) durability: Durability,
    pub(crate) has_archive: bool,
    /// For how long a new stream keeps its records.
    pub(crate) retention: Duration,
    pub(crate) version: u32,
    /// Whether a node tells this caller its faults.
    pub(crate) lists_faults: bool,
    id: String,
    /// The one endpoint in front of all nodes, if it is known.
    pub(crate) endpoint: Option<Port>,
    token: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) peer: String,
    pub(crate) port: Port,
}

/// What a node says of its faults.
#[derive(Default, Deserialize)]
pub(crate) struct Listing {
    pub(crate) faults: Vec<Value>,
    /// `None` from a node that is starting, or is embedded.
    pub(crate) process: Option<Life>,
}

/// The nodes of each zone.
pub(crate) fn zones(nodes: &[Node]) -> Vec<&[Node]> {
    nodes.chunk_by(|one, other| one.zone == other.zone).collect()
}

/// Repeats `attempt` until it succeeds, for up to [`RECOVERY_LIMIT`].
pub(crate) async fn eventually<T>(
    attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    within(RECOVERY_LIMIT, attempt).await
}

/// The same with another limit.
pub(crate) async fn within<T>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut spent = Duration::ZERO;
    loop {
        let begun = Instant::now();
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(why) if spent >= limit => bail!("after {limit:?}, {why:#}"),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
        spent += unstalled(begun, limit);
    }
}

/// What one step of a wait counts toward its limit: a quarter at most, because this process may
/// have been stalled.
pub(crate) fn unstalled(begun: Instant, limit: Duration) -> Duration {
    begun.elapsed().min(limit / 4)
}

impl Cluster {
    /// Finds the nodes, and waits until all of them have caught up.
    pub async fn connect(client: Client, token: Option<String>) -> anyhow::Result<Cluster> {
        Cluster::connect_for(client, token, true).await
    }

    /// The same. Unless the run `injects` faults, the nodes need not accept any.
    pub(crate) async fn connect_for(
        client: Client,
        token: Option<String>,
        injects: bool,
    ) -> anyhow::Result<Cluster> {
        let status = client.cluster_status().await?;
        let mut cluster = Cluster {
            client,
            nodes: Vec::new(),
            durability: Durability::default(),
            has_archive: status.archive.is_some(),
            retention: status.retention_override_seconds.map_or(DAY, Duration::from_secs),
            version: 0,
            lists_faults: injects,
            id: String::new(),
            endpoint: None,
            token,
        };
        // A refusal is reported without waiting for the other nodes.
        cluster.admit(&status, injects).await?;
        let status = cluster.wait_whole(None).await;
        let status = status.context("the cluster must be healthy (see `tristream status`)")?;
        cluster.admit(&status, injects).await?;
        ensure!(zones(&cluster.nodes).len() == 3, "chaos needs nodes in three zones");
        Ok(cluster)
    }

    async fn admit(&mut self, status: &Status, injects: bool) -> anyhow::Result<()> {
        let key = self.client.access().map(|access| access.signer());
        let nodes = status.nodes.iter().filter(|node| node.alive).map(|node| Node {
            name: node.name().to_owned(),
            zone: node.az.clone(),
            peer: node.peer.clone(),
            port: Port {
                address: node.kinesis.clone(),
                key: key.clone(),
                is_tls: false,
                node_tls: tristream_cli::http::NodeTls::if_required(
                    &self.client,
                    status,
                    &node.kinesis,
                ),
            },
        });
        self.nodes = nodes.collect();
        self.nodes.sort_by_key(|node| (node.zone.clone(), node.name.len(), node.name.clone()));
        self.version = status.cluster_version;
        self.id = status.cluster.clone();
        self.durability = Durability::from_wire(&status.durability);

        for node in &self.nodes {
            let name = &node.name;
            let token = self.token.as_deref();
            let response = if injects {
                // Healing a fault that does not exist takes the same permission as injecting one.
                self.heal(node, u64::MAX).await
            } else {
                node.port.faults(Method::GET, "", token, String::new()).await
            };
            let response = response.with_context(|| {
                format!(
                    "this command must run where it can reach {name} (with compose, use `docker \
                     compose run --rm chaos`; a trial must join the cluster's network)"
                )
            })?;

            let status = response.status;
            let body = response.body();
            if !injects {
                self.lists_faults |= status == 200;
                continue;
            }

            let why = body["error"].as_str().map_or_else(|| body.to_string(), str::to_owned);
            ensure!(
                !tristream_cli::are_faults_disabled(body),
                "faults are disabled on {name}. Restart the cluster in one of these ways:\n  \
                 docker compose --env-file deploy/faults.env up -d   (or with \
                 TRISTREAM_ENABLE_FAULTS=1 in .env)\n  tristream up --enable-faults\n  \
                 tristream node --enable-faults ...   (on every machine)\nOr run chaos with \
                 --load-only, and cause the faults yourself."
            );
            ensure!(
                !matches!(status, 401 | 403),
                "{name} accepts no faults from this command: {why} (specify its fault_token with \
                 --token, or use a key with the permission tristream:Faults)"
            );
        }

        Ok(())
    }

    /// Takes this endpoint, if it leads to this cluster.
    pub(crate) async fn use_endpoint(&mut self, port: Port) -> anyhow::Result<()> {
        let port = Port { key: self.nodes[0].port.key.clone(), ..port };
        ensure!(port.cluster().await? == self.id, "it leads to another cluster");
        self.endpoint = Some(port);
        Ok(())
    }

    pub(crate) fn first_of_each_zone(&self, count: usize) -> Vec<&Node> {
        zones(&self.nodes).into_iter().flat_map(|zone| zone.iter().take(count)).collect()
    }

    /// Where an application calls: the endpoint, or else a node.
    pub(crate) fn entrance(&self) -> &Port {
        self.endpoint.as_ref().unwrap_or(&self.nodes[0].port)
    }

    pub(crate) fn peers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.peer.clone()).collect()
    }

    pub(crate) fn ports(&self) -> Vec<Port> {
        self.nodes.iter().map(|node| node.port.clone()).collect()
    }

    /// A client with connections and caches of its own.
    pub(crate) fn new_client(&self) -> anyhow::Result<Client> {
        Ok(endpoints::connect(&self.peers(), Options::default(), self.client.access().cloned())?)
    }

    pub(crate) async fn inject(&self, node: &Node, order: String) -> anyhow::Result<Response> {
        node.port.faults(Method::POST, "", self.token.as_deref(), order).await
    }

    pub(crate) async fn heal(&self, node: &Node, id: u64) -> anyhow::Result<Response> {
        let path = format!("/{id}");
        node.port.faults(Method::DELETE, &path, self.token.as_deref(), String::new()).await
    }

    /// Tries to bring back a node that is down or paused before its time.
    pub(crate) async fn end_halt(&self, node: &Node) -> bool {
        tristream_cli::end_halt(&node.peer, self.token.as_deref()).await
    }

    /// Whether the node says that a fault keeps it down or paused.
    pub(crate) async fn is_halted(&self, node: &Node) -> bool {
        tristream_cli::halt_of(&node.peer, self.token.as_deref()).await.is_some()
    }

    /// How many faults have halted the node, if it says so.
    pub(crate) async fn halts(&self, node: &Node) -> Option<u64> {
        Some(self.faults(node).await.ok()?.process?.halts)
    }

    /// The active faults of a node, whoever has injected them.
    pub(crate) async fn faults(&self, node: &Node) -> anyhow::Result<Listing> {
        let listed =
            node.port.faults(Method::GET, "", self.token.as_deref(), String::new()).await?;
        Ok(serde_json::from_slice(&listed.bytes)?)
    }

    /// Whether the node reports that this fault has affected something.
    pub(crate) async fn has_hit(&self, node: &Node, id: u64) -> bool {
        let faults = self.faults(node).await.unwrap_or_default().faults;
        faults.iter().any(|fault| fault["id"] == id && fault["hits"].as_u64() > Some(0))
    }

    /// Whether a fault may still be active. A paused node keeps its faults, and a killed one does
    /// not.
    pub(crate) async fn still_has(&self, node: &Node, id: u64) -> bool {
        match self.faults(node).await {
            Ok(listed) => listed.faults.iter().any(|fault| fault["id"] == id),
            Err(_) => node.port.health("/healthz", STATUS_PAUSE).await != Health::Gone,
        }
    }

    /// Has the node write a restore point, for which every acknowledged record must be archived.
    pub(crate) async fn write_point(&self, node: &Node) -> anyhow::Result<()> {
        let access = self.client.access().cloned();
        let written = Box::pin(request_point(&node.peer, access, Default::default())).await;
        written.map(drop).map_err(|why| anyhow!("no restore point was written: {}", why.message()))
    }

    /// The node's current id, which rises when it is replaced.
    pub(crate) async fn id(&self, node: &Node) -> anyhow::Result<u64> {
        let status = self.client.cluster_status().await?;
        let ids = status.nodes.iter().filter(|it| it.alive && it.name() == node.name);
        ids.map(|it| it.id).max().with_context(|| format!("{} has not joined", node.name))
    }

    /// Waits until every group has a leader and three replicas that keep up, apart from those in
    /// the zone `except`.
    pub(crate) async fn wait_whole(&self, except: Option<&str>) -> anyhow::Result<Status> {
        eventually(async || {
            let earlier = self.client.cluster_status().await?;
            sleep(STATUS_PAUSE).await;
            let now = self.client.cluster_status().await?;
            first_shortfall(&earlier, &now, except).map_or(Ok(now), |why| bail!(why))
        })
        .await
    }

    pub(crate) async fn wait_active(&self, stream: &StreamName) -> anyhow::Result<()> {
        eventually(async || {
            let status = self.client.describe_stream(stream).await?.status;
            ensure!(status == StreamStatus::Active, "{stream} is still {status:?}");
            Ok(())
        })
        .await
    }

    /// In the order of their hash keys.
    pub(crate) async fn open_shards(&self, stream: &StreamName) -> anyhow::Result<Vec<ShardId>> {
        let described = eventually(async || Ok(self.client.describe_stream(stream).await?)).await?;
        Ok(described.map.by_range().iter().map(|shard| shard.id).collect())
    }

    /// The replicas of a stream that nobody writes to, as their leaders report them once they are
    /// complete or after `limit`.
    pub(crate) async fn census(&self, stream: &str, limit: Duration) -> Vec<Census> {
        let mut census = Vec::new();
        let zones = Vec::from_iter(zones(&self.nodes).iter().map(|it| &*it[0].zone.clone().leak()));
        let is_complete = async || {
            let status = self.client.cluster_status().await?;
            census.clear();
            for group in status.groups.iter().filter(|it| it.stream == stream) {
                let mut listed = Vec::from_iter(group.members.iter().copied().map(NodeId));
                listed.sort_unstable();
                let replicas = group.replicas.iter().filter_map(|replica| {
                    let node = status.nodes.iter().find(|it| it.id == replica.node && it.alive)?;
                    Some(Replica {
                        node: NodeId(node.id),
                        zone: zones.iter().find(|zone| **zone == node.az)?,
                        voters: listed.clone(),
                        last: Some(replica.matched),
                        committed: Some(group.committed),
                        is_sealed: false,
                    })
                });
                census.push(Census {
                    group: GroupId(group.group),
                    replicas: replicas.collect(),
                    listed,
                });
            }
            census.iter().find_map(flaw).map_or(Ok(()), |why| bail!(why))
        };
        // The verdict names what is missing.
        let _ = within(limit, is_complete).await;
        census
    }

    /// Waits until the leaders of a stream that nobody writes to have committed all of their
    /// entries.
    pub(crate) async fn wait_committed(
        &self,
        stream: &str,
        except: Option<&str>,
    ) -> anyhow::Result<()> {
        eventually(async || {
            for group in
                self.wait_whole(except).await?.groups.iter().filter(|it| it.stream == stream)
            {
                let mut ends = group.replicas.iter().map(|it| it.matched + it.lag);
                ensure!(ends.all(|end| end <= group.committed), "some records are not committed");
            }
            Ok(())
        })
        .await
    }
}

impl Node {
    /// Waits until the node responds. One that is cut off does so without being ready.
    pub(crate) async fn wait_serving(&self) -> anyhow::Result<()> {
        self.wait_for("/healthz").await
    }

    pub(crate) async fn wait_ready(&self) -> anyhow::Result<()> {
        self.wait_for("/readyz").await
    }

    async fn wait_for(&self, path: &str) -> anyhow::Result<()> {
        let Node { name, port, .. } = self;
        eventually(async || match port.health(path, Duration::from_secs(5)).await {
            Health::Serving => Ok(()),
            Health::Gone => bail!("{name} is down, or this command cannot reach it: see its log"),
            Health::Silent | Health::Unhealthy => bail!("{name} fails {path}: see its log"),
        })
        .await
    }
}
