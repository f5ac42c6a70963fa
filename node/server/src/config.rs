//! The settings of a node, as in `node.toml`: their defaults, and the checks that a start makes
//! once.
//!
//! docs/reference/configuration.md lists them with their flags and variables.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use tristream_api::http::Origins;
use tristream_base::members::{Address, check_name};
use tristream_base::memory::LIMIT_BYTES_MIN;
use tristream_base::quotas::{Figures, Quotas};
use tristream_proto::domain::{Durability, StreamName};
use tristream_services::access::parse_networks;
use tristream_state::metadata::{SharedSettings, cluster_version};

/// Settings of one node. Only `az`, `data_dir` and `nodes` are required.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's availability zone: one of `nodes`.
    pub az: String,
    /// The name of an additional node: one of `nodes`. By default the node is named after its zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Directory in which this node keeps all its data.
    pub data_dir: PathBuf,
    /// Whether an empty data directory may join the cluster: in place of the lost node of its name,
    /// or else as an additional node. It has no effect on other directories.
    #[serde(default, skip_serializing_if = "is_no")]
    pub join: bool,
    /// Whether the node sets the data in its directory aside and joins as a new node. No setting:
    /// it is meant for one start only.
    #[serde(skip)]
    pub rejoin: bool,
    /// Address to listen on for Kinesis and admin; by default the address that `nodes` names for
    /// this AZ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis_listen: Option<String>,
    /// Address to listen on for peers and native clients; by default the address that `nodes` names
    /// for this AZ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_listen: Option<String>,
    /// Address to listen on for Kinesis and admin over TLS. Without it the node has no such port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_listen: Option<String>,
    /// File with the certificate of that port, and those between it and its authority (PEM). Read
    /// again when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_certificate: Option<PathBuf>,
    /// File with the key of that certificate (PEM). Read again when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    /// Whether the node goes on without its TLS port when that cannot be opened. No setting: `up`
    /// gives its nodes such a port, asked or not.
    #[serde(skip)]
    pub tls_is_optional: bool,
    /// Whether the node asks for the cluster to be secured (docs/operating/security.md). A secured
    /// cluster stays so.
    #[serde(default, skip_serializing_if = "is_no")]
    pub secure: bool,
    /// File with the cluster secret, which is read again when it changes. Default: `secret` in
    /// `data_dir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Addresses or CIDR blocks of the proxies whose `X-Forwarded-For` and `X-Forwarded-Proto`
    /// count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
    /// Whether the audit log also has puts, reads and the calls of monitors.
    #[serde(default, skip_serializing_if = "is_no")]
    pub audit_data_calls: bool,
    /// The stream into which the audit log is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_stream: Option<StreamName>,
    /// Web pages that may use the node besides those on loopback: origins, host names, or `*`. The
    /// console also accepts these host names in `Host`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_origins: Vec<String>,
    /// AWS account id in answers and ARNs: 12 digits. With the default, the node adopts the
    /// cluster's.
    #[serde(default = "account_default")]
    pub account: String,
    /// AWS region in ARNs. With the default, the node adopts the cluster's.
    #[serde(default = "region_default")]
    pub region: String,
    /// Timeouts of Raft.
    #[serde(default)]
    pub raft: Raft,
    /// Repair and balance among the nodes of a zone.
    #[serde(default, skip_serializing_if = "Placement::is_default")]
    pub placement: Placement,
    /// The shared log.
    #[serde(default)]
    pub log: Log,
    /// Life of a shard iterator, in seconds (AWS: 300).
    #[serde(default = "iterator_seconds_default")]
    pub iterator_seconds: u64,
    /// How long a put waits for a leader and a quorum, in milliseconds.
    #[serde(default = "put_deadline_ms_default")]
    pub put_deadline_ms: u64,
    /// How long an idle connection of HTTP/1.1 stays open, in seconds, once it was served. More
    /// than the idle time of whatever keeps connections to the node: they may send a request at the
    /// moment at which the node closes.
    #[serde(default = "http_idle_seconds_default")]
    pub http_idle_seconds: u64,
    /// The memory that the node may use, from which its budgets follow (docs/reference/limits.md,
    /// "Memory"). `tristream node` takes the limit of its cgroup or the machine's memory if this is
    /// not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit_bytes: Option<u64>,
    /// Which of AWS's limits the node enforces: `true` for those on changes of streams (half or
    /// double the shards, changes per day), `false` for none of them, `"aws"` or a table of figures
    /// for those per second too. Default: `true`.
    #[serde(default)]
    pub quotas: Quotas,
    /// Whether a put that is sent again is stored once (docs/guides/deduplication.md). Default:
    /// yes.
    #[serde(default = "yes")]
    pub deduplicate: bool,
    /// Whether the node also gives those answers of AWS that help no client
    /// (docs/reference/kinesis-api.md, "Quirks").
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aws_quirks: bool,
    /// Where a record must be before its put is acknowledged (docs/guides/durability.md). Every
    /// level but the default, `quorum-fsync`, can lose acknowledged records, and is in force only
    /// if all nodes are set to it.
    #[serde(default, skip_serializing_if = "Durability::is_full")]
    pub durability: Durability,
    /// Seconds that replace 24 hours of retention: a stream that keeps records for 48 hours then
    /// keeps them for twice as long. For tests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_override_seconds: Option<u64>,
    /// Seconds over which autoscaling takes the peak load of a stream on demand. Default: 600 (AWS:
    /// 30 days).
    #[serde(default = "on_demand_window_seconds_default")]
    pub on_demand_window_seconds: u64,
    /// Whether faults may be imposed on messages between nodes (docs/guides/faults.md). For tests.
    /// Default: no.
    #[serde(default, skip_serializing_if = "is_no")]
    pub enable_faults: bool,
    /// Token that a request from another machine must carry to impose faults. Without a token only
    /// requests from this machine may. At least 16 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault_token: Option<String>,
    /// URL of a service that speaks the protocol of AWS KMS, and protects the data keys of
    /// encrypted streams (docs/operating/encryption.md).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kms_endpoint: Option<String>,
    /// The newest cluster version that the node speaks. No setting: tests run nodes that speak
    /// less, as older programs do.
    #[serde(skip, default = "cluster_version_max_default")]
    pub cluster_version_max: u32,
    /// The first node of each of the three zones, this node, and any other nodes, with the
    /// addresses at which the others reach them.
    pub nodes: Vec<NodeAddress>,
}

/// The addresses at which a node is reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddress {
    /// Its availability zone.
    pub az: String,
    /// The name of an additional node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// host:port of gRPC.
    pub peer: String,
    /// host:port of Kinesis and admin.
    pub kinesis: String,
}

impl NodeAddress {
    /// The node's name.
    pub fn name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.az)
    }

    /// Its name and addresses, without its zone.
    pub fn address(&self) -> Address {
        let peer = self.peer.clone();
        let kinesis = self.kinesis.clone();
        Address { name: self.name().to_owned(), peer, kinesis }
    }
}

/// When replicas move between the nodes of a zone. The settings of the metadata leader apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Placement {
    /// For how long a node must be silent before its replicas are rebuilt on other nodes. 0: never.
    pub repair_after_seconds: u64,
    /// Whether replicas move when the nodes of a zone differ in bytes, load, shards or leaders.
    pub balance: bool,
}

impl Placement {
    fn is_default(&self) -> bool {
        *self == Placement::default()
    }
}

impl Default for Placement {
    fn default() -> Self {
        Placement { repair_after_seconds: 900, balance: true }
    }
}

/// Timeouts of Raft, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    /// Time between two heartbeats of the metadata group, and twice the time between two pulses.
    pub heartbeat_ms: u64,
    /// A follower campaigns when it has heard nothing from a leader for a random time between this
    /// ...
    pub election_timeout_ms_min: u64,
    /// ... and this.
    pub election_timeout_ms_max: u64,
    /// How long the preferred leader of a shard must be back and caught up before leadership
    /// returns to it.
    pub rebalance_after_ms: u64,
}

impl Default for Raft {
    fn default() -> Self {
        Raft {
            heartbeat_ms: 200,
            election_timeout_ms_min: 600,
            election_timeout_ms_max: 1_000,
            rebalance_after_ms: 5_000,
        }
    }
}

/// Settings of the shared log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// Size of a segment's file.
    pub segment_bytes: u64,
    /// Bytes of recent entries that are kept in memory.
    pub tail_bytes: usize,
    /// Bytes that may wait to be written to the disk.
    pub queue_bytes: usize,
    /// Rate of compaction, which frees space and brings the records of a shard together. 0 turns it
    /// off.
    pub rewrite_bytes_per_second: u64,
    /// Rate at which the node reads its segments again in search of damage. 0 turns it off.
    pub scrub_bytes_per_second: u64,
    /// Whether large blocks bypass the page cache, which takes less processor time. Readers that
    /// lag then read the disk.
    pub direct_writes: bool,
    /// Bytes of the disk that stay free for votes, metadata, trims and deletes: with less free
    /// space the node refuses puts. 0 reserves nothing. Default: 5 % of the disk, but at least
    /// 1 GiB and at most 2 GiB; of a small disk at most a quarter, and at least two segments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserve_bytes: Option<u64>,
}

impl Default for Log {
    fn default() -> Self {
        Log {
            segment_bytes: 256 << 20,
            tail_bytes: 64 << 20,
            queue_bytes: 64 << 20,
            rewrite_bytes_per_second: 64 << 20,
            scrub_bytes_per_second: 8 << 20,
            direct_writes: true,
            reserve_bytes: None,
        }
    }
}

fn account_default() -> String {
    SharedSettings::default().account
}

fn region_default() -> String {
    SharedSettings::default().region
}

fn iterator_seconds_default() -> u64 {
    300
}

fn yes() -> bool {
    true
}

fn is_no(value: &bool) -> bool {
    !value
}

fn on_demand_window_seconds_default() -> u64 {
    600
}

fn cluster_version_max_default() -> u32 {
    cluster_version::NEWEST
}

fn put_deadline_ms_default() -> u64 {
    5_000
}

fn http_idle_seconds_default() -> u64 {
    180
}

/// Names the line of a mistake without quoting it, because it may hold the fault token.
fn without_secrets(text: &str, error: &toml::de::Error) -> anyhow::Error {
    let before = error.span().and_then(|span| text.get(..span.start));
    let Some(before) = before else { return anyhow!("{}", error.message()) };
    let index = before.matches('\n').count();
    let number = index + 1;

    let line = text.lines().nth(index).unwrap_or_default();
    if line.trim_start().starts_with("fault_token") {
        return anyhow!("line {number}: fault_token must be given once, as a string in quotes");
    }
    anyhow!("line {number}: {}", error.message())
}

impl Config {
    /// Reads and checks `node.toml`.
    pub fn load(path: &Path) -> anyhow::Result<Config> {
        let config = Config::read(path)?;
        config.validate()?;
        Ok(config)
    }

    /// Reads `node.toml` without [`Config::validate`], so that flags can complete it.
    pub fn read(path: &Path) -> anyhow::Result<Config> {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read settings from {}", path.display()))?;
        Config::parse(&text).with_context(|| format!("bad settings in {}", path.display()))
    }

    /// Parses the text of a settings file, except for its table `archive`.
    pub fn parse(text: &str) -> anyhow::Result<Config> {
        let parse = || {
            let mut table: toml::Table = toml::from_str(text)?;
            // Only an error from the text names its line.
            if table.remove("archive").is_some() { table.try_into() } else { toml::from_str(text) }
        };
        parse().map_err(|error| without_secrets(text, &error))
    }

    /// Checks what the types cannot.
    pub fn validate(&self) -> anyhow::Result<()> {
        self.validate_nodes()?;
        if self.account.len() != 12 || !self.account.bytes().all(|b| b.is_ascii_digit()) {
            bail!("account {:?} is not 12 digits", self.account);
        }

        let raft = &self.raft;
        if raft.heartbeat_ms == 0
            || raft.election_timeout_ms_min < 2 * raft.heartbeat_ms
            || raft.election_timeout_ms_max <= raft.election_timeout_ms_min
        {
            bail!(
                "raft: need heartbeat_ms > 0, election_timeout_ms_min >= 2 * heartbeat_ms, and max > min"
            );
        }

        if self.log.segment_bytes < 1 << 20 {
            bail!("log.segment_bytes must be at least 1 MiB");
        }
        if self.log.segment_bytes > 16 << 30 {
            bail!("log.segment_bytes must be at most 16 GiB");
        }

        if self.memory_limit_bytes.is_some_and(|bytes| bytes < LIMIT_BYTES_MIN) {
            bail!("memory_limit_bytes must be at least {} MiB", LIMIT_BYTES_MIN >> 20);
        }
        if !(1..=86_400).contains(&self.http_idle_seconds) {
            bail!("http_idle_seconds must be at least 1 and at most 86400 (one day)");
        }
        if let Some(Err(why)) = self.quotas.figures().map(Figures::check) {
            bail!("quotas: {why}");
        }

        let tls =
            [self.tls_listen.is_some(), self.tls_certificate.is_some(), self.tls_key.is_some()];
        if tls != [tls[0]; 3] {
            bail!(
                "tls_listen, tls_certificate and tls_key belong together: give all three, or none"
            );
        }

        if self.fault_token.as_ref().is_some_and(|token| token.len() < 16) {
            bail!("fault_token must have at least 16 characters");
        }
        if let Some(Err(why)) =
            self.kms_endpoint.as_deref().map(tristream_base::kms::parse_endpoint)
        {
            bail!("kms_endpoint: {why}");
        }
        parse_networks(&self.trusted_proxies).map_err(|why| anyhow!("trusted_proxies: {why}"))?;
        self.origins().map(drop)
    }

    fn validate_nodes(&self) -> anyhow::Result<()> {
        let (firsts, others): (Vec<_>, Vec<_>) =
            self.nodes.iter().partition(|node| node.name() == node.az);
        if firsts.len() != 3 {
            bail!(
                "settings name {} nodes: a cluster has three, one per AZ, and each additional one needs a name",
                firsts.len()
            );
        }
        let zones = Vec::from_iter(BTreeSet::from_iter(firsts.iter().map(|node| node.az.as_str())));
        if zones.len() != 3 {
            bail!("settings name an AZ twice: the three replicas must be in three AZs");
        }
        for az in others.iter().map(|node| &node.az).chain([&self.az]) {
            ensure!(zones.contains(&az.as_str()), "az {az:?} is not one of {}", zones.join(", "));
        }
        let mut names = BTreeSet::from_iter(zones);
        for name in others.iter().map(|node| node.name()) {
            check_name(name).map_err(anyhow::Error::msg)?;
            ensure!(names.insert(name), "settings name the node {name} twice");
        }
        let name = self.name();
        let az = &self.az;
        ensure!(
            self.nodes.iter().any(|node| node.name() == name && node.az == *az),
            "settings have no address for the node {name} in {az}: add --advertise, or an entry in `nodes`"
        );
        Ok(())
    }

    /// This node's own values of the settings that the cluster stores.
    pub(crate) fn shared(&self) -> SharedSettings {
        SharedSettings::new(&self.account, &self.region, self.retention_override_seconds)
    }

    /// This node's name.
    pub fn name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.az)
    }

    /// The entries of `nodes` except this node's own.
    pub fn others(&self) -> impl Iterator<Item = &NodeAddress> {
        self.nodes.iter().filter(|node| node.name() != self.name())
    }

    /// The web pages that may use this node: those of `allow_origins`, and those of the cluster's
    /// own host names.
    pub fn origins(&self) -> anyhow::Result<Origins> {
        let addresses = self.nodes.iter().flat_map(|node| [&node.kinesis, &node.peer]);
        let addresses = addresses.chain(&self.kinesis_listen).chain(&self.tls_listen);
        Origins::new(&self.allow_origins, addresses).map_err(|why| anyhow!("allow_origins: {why}"))
    }

    /// This node's own entry in `nodes`.
    pub fn own(&self) -> &NodeAddress {
        match self.nodes.iter().find(|node| node.name() == self.name()) {
            Some(node) => node,
            None => unreachable!("checked by validate"),
        }
    }
}
