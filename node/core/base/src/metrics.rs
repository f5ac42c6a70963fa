//! The metrics of a node, in Prometheus text. Their names and help texts are in `metrics/names.rs`,
//! the metrics of the log in `metrics/log.rs`, and what clients report in `metrics/cloudwatch.rs`.
//! `api/src/http/admin.rs` serves them at `/metrics`.
//!
//! Invariants: one `Metrics` per node and no globals, so that three nodes run in one process; names
//! have the prefix `tristream_`, base units (seconds, bytes), and `_total` on counters. Must not
//! know who reads them.

mod acks;
mod cloudwatch;
mod log;
mod names;
mod process;
mod totals;
pub mod traffic;

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub use cloudwatch::Sample;

use crate::warnings::Warnings;

pub use process::processor_seconds;
pub use totals::Totals;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Operation {
    operation: String,
    code: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Reason {
    reason: Refusal,
}

/// Why a put was refused.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelValue)]
pub enum Refusal {
    /// Queue full.
    Throttled,
    /// No leader or no quorum.
    Unavailable,
    /// Outcome unknown.
    Unknown,
    /// This node does not lead.
    NotLeader,
    /// The disk of a replica is nearly full.
    StorageFull,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Group {
    group: u64,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Replica {
    group: u64,
    node: u64,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DemandStep {
    step: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Fault {
    fault: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Port {
    port: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Queue {
    queue: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReshardStep {
    step: &'static str,
}

/// The metrics of one node.
pub struct Metrics {
    warnings: Warnings,
    traffic: traffic::Traffic,
    registry: Mutex<Registry>,
    requests: Family<Operation, Counter>,
    refused_connections: Family<Port, Counter>,
    dropped_audit_events: Counter,
    request_seconds: Histogram,
    puts: Counter,
    put_records: Counter,
    put_bytes: Counter,
    acks: Counter,
    ack_records: Counter,
    durability: Family<acks::Level, Gauge>,
    durability_disagreement: Gauge,
    refusals: Family<Reason, Counter>,
    append_seconds: Histogram,
    ack_times: totals::AckTimes,
    deduplicated_records: Counter,
    forgotten_calls: Counter,
    read_records: Counter,
    read_bytes: Counter,
    fsyncs: Counter,
    fsync_seconds: Histogram,
    fsync_failures: Counter,
    log_bytes_written: Counter,
    log_zero_fill_bytes: Counter,
    log_user_bytes: Counter,
    log_padding_bytes: Counter,
    log_footer_bytes: Counter,
    log_rewritten_bytes: Counter,
    log_scrubbed_bytes: Counter,
    log_failed_reads: Counter,
    log_faulty_entries: Counter,
    log_repaired_entries: Counter,
    log_mended_footers: Counter,
    log_open_seconds: Gauge<f64, AtomicU64>,
    log_segments_by_kind: Family<log::SegmentKind, Gauge>,
    log_segments: Gauge,
    log_bytes: Gauge,
    torn_tails: Counter,
    groups: Gauge,
    led_groups: Gauge,
    dormant_groups: Gauge,
    tables_bytes: Gauge,
    terms: Family<Group, Gauge>,
    elections: Counter,
    reshards: Counter,
    reshard_step_seconds: Family<ReshardStep, Histogram>,
    reshard_pause_seconds: Histogram,
    replica_lag: Family<Replica, Gauge>,
    lost_memories: Gauge,
    relayed_peers: Gauge,
    diverged_groups: Gauge,
    queue_depth: Family<Queue, Gauge>,
    on_demand_steps: Family<DemandStep, Counter>,
    hot_keys: Gauge,
    trims: Counter,
    purges: Counter,
    trimming_paused: Gauge,
    clock_steps: Counter,
    task_restarts: Counter,
    disk_free: Gauge,
    disk_reserve: Gauge,
    disk_low: Gauge,
    faults_on: Family<Fault, Gauge>,
    faults: Family<Fault, Counter>,
    fault_hits: Family<Fault, Counter>,
    zone_delay_seconds: Gauge<f64, AtomicU64>,
    reported: cloudwatch::Reported,
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics::new()
    }
}

fn latency() -> Histogram {
    // 50 us to 26 s, doubling.
    Histogram::new(exponential_buckets(0.000_05, 2.0, 20))
}

impl Metrics {
    /// What the node warns its operator of.
    pub fn warnings(&self) -> &Warnings {
        &self.warnings
    }

    /// The counts behind CloudWatch's metrics of streams.
    pub fn traffic(&self) -> &traffic::Traffic {
        &self.traffic
    }

    /// All metrics at zero.
    pub fn new() -> Metrics {
        let metrics = Metrics {
            warnings: Warnings::default(),
            traffic: traffic::Traffic::default(),
            registry: Mutex::new(Registry::with_prefix("tristream")),
            requests: Family::default(),
            refused_connections: Family::default(),
            dropped_audit_events: Counter::default(),
            request_seconds: latency(),
            puts: Counter::default(),
            put_records: Counter::default(),
            put_bytes: Counter::default(),
            acks: Counter::default(),
            ack_records: Counter::default(),
            durability: Family::default(),
            durability_disagreement: Gauge::default(),
            refusals: Family::default(),
            append_seconds: latency(),
            ack_times: totals::AckTimes::default(),
            deduplicated_records: Counter::default(),
            forgotten_calls: Counter::default(),
            read_records: Counter::default(),
            read_bytes: Counter::default(),
            fsyncs: Counter::default(),
            fsync_seconds: latency(),
            fsync_failures: Counter::default(),
            log_bytes_written: Counter::default(),
            log_zero_fill_bytes: Counter::default(),
            log_user_bytes: Counter::default(),
            log_padding_bytes: Counter::default(),
            log_footer_bytes: Counter::default(),
            log_rewritten_bytes: Counter::default(),
            log_scrubbed_bytes: Counter::default(),
            log_failed_reads: Counter::default(),
            log_faulty_entries: Counter::default(),
            log_repaired_entries: Counter::default(),
            log_mended_footers: Counter::default(),
            log_open_seconds: Gauge::default(),
            log_segments_by_kind: Family::default(),
            log_segments: Gauge::default(),
            log_bytes: Gauge::default(),
            torn_tails: Counter::default(),
            groups: Gauge::default(),
            led_groups: Gauge::default(),
            dormant_groups: Gauge::default(),
            tables_bytes: Gauge::default(),
            terms: Family::default(),
            elections: Counter::default(),
            reshards: Counter::default(),
            reshard_step_seconds: Family::new_with_constructor(latency),
            reshard_pause_seconds: latency(),
            replica_lag: Family::default(),
            lost_memories: Gauge::default(),
            relayed_peers: Gauge::default(),
            diverged_groups: Gauge::default(),
            queue_depth: Family::default(),
            on_demand_steps: Family::default(),
            hot_keys: Gauge::default(),
            trims: Counter::default(),
            purges: Counter::default(),
            trimming_paused: Gauge::default(),
            clock_steps: Counter::default(),
            task_restarts: Counter::default(),
            disk_free: Gauge::default(),
            disk_reserve: Gauge::default(),
            disk_low: Gauge::default(),
            faults_on: Family::default(),
            faults: Family::default(),
            fault_hits: Family::default(),
            zone_delay_seconds: Gauge::default(),
            reported: cloudwatch::Reported::default(),
        };

        metrics.register();
        metrics.begin_at_zero();
        metrics
    }

    /// Adds metrics that are gathered when somebody reads them.
    pub fn register_collector(&self, collector: impl Collector) {
        self.registry.lock().register_collector(Box::new(collector));
    }

    /// Prometheus (OpenMetrics) text.
    pub fn encode(&self) -> String {
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut text, &self.registry.lock());
        text
    }

    /// A Kinesis request was answered; `code` is `ok` or the exception's name.
    pub fn observe_request(&self, operation: &str, code: &str, took: Duration) {
        let labels = Operation { operation: operation.to_owned(), code: code.to_owned() };
        self.requests.get_or_create(&labels).inc();
        self.request_seconds.observe(took.as_secs_f64());
    }

    /// A connection to a port was closed because there were too many.
    pub(crate) fn observe_refused_connection(&self, port: &'static str) {
        self.refused_connections.get_or_create(&Port { port }).inc();
    }

    /// Counts the events that are missing from the audit log or its copy.
    pub fn dropped_audit_events(&self) -> Counter {
        self.dropped_audit_events.clone()
    }

    /// A shard leader accepted a put.
    pub fn observe_put(&self, records: usize, bytes: usize) {
        self.puts.inc();
        self.put_records.inc_by(records as u64);
        self.put_bytes.inc_by(bytes as u64);
    }

    /// A put was acked.
    pub fn observe_ack(&self, records: usize, took: Duration) {
        self.acks.inc();
        self.ack_records.inc_by(records as u64);
        self.append_seconds.observe(took.as_secs_f64());
        self.ack_times.observe(took);
    }

    /// A put was refused or its outcome is unknown.
    pub fn observe_refusal(&self, reason: Refusal) {
        self.refusals.get_or_create(&Reason { reason }).inc();
    }

    /// Records that were stored before were answered with their first sequence numbers.
    pub fn observe_deduplicated(&self, records: usize) {
        self.deduplicated_records.inc_by(records as u64);
    }

    /// A shard led here forgot calls before their time.
    pub fn observe_forgotten(&self, calls: u32) {
        self.forgotten_calls.inc_by(u64::from(calls));
    }

    /// Records went to a reader.
    pub fn observe_read(&self, records: usize, bytes: usize) {
        self.read_records.inc_by(records as u64);
        self.read_bytes.inc_by(bytes as u64);
    }

    /// This node won an election.
    pub fn observe_election(&self) {
        self.elections.inc();
    }

    /// A step of a split or merge was taken.
    pub fn observe_reshard_step(&self, step: &'static str, took: Duration) {
        let labels = ReshardStep { step };
        self.reshard_step_seconds.get_or_create(&labels).observe(took.as_secs_f64());
    }

    /// A split or merge was completed; its shards accepted no puts for `pause`.
    pub fn observe_reshard(&self, pause: Duration) {
        self.reshards.inc();
        self.reshard_pause_seconds.observe(pause.as_secs_f64());
    }

    /// Records of a shard led here expired.
    pub fn observe_trim(&self) {
        self.trims.inc();
    }

    /// A group's log was purged here.
    pub fn observe_purge(&self) {
        self.purges.inc();
    }

    /// Shards led here whose last trim failed.
    pub fn set_trimming_paused(&self, shards: usize) {
        self.trimming_paused.set(shards as i64);
    }

    /// A permanent loop panicked, and runs again.
    pub(crate) fn observe_task_restart(&self) {
        self.task_restarts.inc();
    }

    /// The wall clock was set.
    pub(crate) fn observe_clock_step(&self) {
        self.clock_steps.inc();
    }

    /// The size of the rows of the lease tables.
    pub fn set_tables_bytes(&self, bytes: u64) {
        self.tables_bytes.set(bytes as i64);
    }

    /// Groups open and led here.
    pub fn set_groups(&self, open: usize, led: usize, dormant: usize) {
        self.dormant_groups.set(dormant as i64);
        self.groups.set(open as i64);
        self.led_groups.set(led as i64);
    }

    /// Term of a group.
    pub fn set_term(&self, group: u64, term: u64) {
        self.terms.get_or_create(&Group { group }).set(term as i64);
    }

    /// Entries that `node` lacks of a group led here.
    pub fn set_replica_lag(&self, group: u64, node: u64, entries: u64) {
        self.replica_lag.get_or_create(&Replica { group, node }).set(entries as i64);
    }

    /// Other nodes that lack what they had acknowledged to this one.
    pub fn set_lost_memories(&self, nodes: usize) {
        self.lost_memories.set(nodes as i64);
    }

    /// Peers that this node reaches only through another node.
    pub fn set_relayed_peers(&self, count: usize) {
        self.relayed_peers.set(count as i64);
    }

    /// Groups whose leader lacks entries that this node knows to be committed.
    pub fn set_diverged_groups(&self, groups: usize) {
        self.diverged_groups.set(groups as i64);
    }

    /// A group was closed: removes its labels.
    pub fn forget_group(&self, group: u64, nodes: &[u64]) {
        self.terms.remove(&Group { group });
        nodes.iter().for_each(|node| self.forget_replica(group, *node));
    }

    /// Stops exporting the lag of a replica.
    pub fn forget_replica(&self, group: u64, node: u64) {
        self.replica_lag.remove(&Replica { group, node });
    }

    /// The load of an on-demand stream started a `step`: `split` or `merge`.
    pub fn observe_on_demand_step(&self, step: &'static str) {
        self.on_demand_steps.get_or_create(&DemandStep { step }).inc();
    }

    /// A network fault was imposed.
    pub(crate) fn observe_fault(&self, fault: &'static str) {
        self.faults.get_or_create(&Fault { fault }).inc();
    }

    /// A network fault affected a message or a connection.
    pub(crate) fn observe_fault_hit(&self, fault: &'static str) {
        self.fault_hits.get_or_create(&Fault { fault }).inc();
    }

    pub(crate) fn set_zone_delay(&self, delay: Duration) {
        self.zone_delay_seconds.set(delay.as_secs_f64());
    }

    /// How long this node delays each message to another zone.
    pub fn zone_delay_ms(&self) -> u64 {
        (self.zone_delay_seconds.get() * 1e3).round() as u64
    }

    /// Number of active faults of a kind.
    pub(crate) fn set_faults(&self, fault: &'static str, count: usize) {
        self.faults_on.get_or_create(&Fault { fault }).set(count as i64);
    }

    /// Shards with so much load on one key that a split does not help. 0 unless this node leads the
    /// metadata.
    pub fn set_hot_keys(&self, shards: usize) {
        self.hot_keys.set(shards as i64);
    }

    /// Free space of the log's disk.
    pub(crate) fn set_disk(&self, free_bytes: u64, reserve_bytes: u64, is_low: bool) {
        self.disk_free.set(free_bytes as i64);
        self.disk_reserve.set(reserve_bytes as i64);
        self.disk_low.set(i64::from(is_low));
    }

    /// Bytes or entries that wait in a queue now.
    pub fn set_queue_depth(&self, queue: &'static str, depth: usize) {
        self.queue_depth.get_or_create(&Queue { queue }).set(depth as i64);
    }
}
