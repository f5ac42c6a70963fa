//! Registers each metric under its name, with its help text.
//!
//! Invariant: a name that the manual shows stays. Must not know when a metric changes.

use prometheus_client::registry::{Registry, Unit};

use super::{Metrics, process};

impl Metrics {
    pub(super) fn register(&self) {
        let mut to = self.registry.lock();
        let r = &mut *to;
        r.register_collector(Box::new(process::ProcessorTime));

        r.register("requests", "Kinesis requests, by operation and result", self.requests.clone());
        r.register(
            "refused_connections",
            "Connections closed because the node's connection limit was reached, by port",
            self.refused_connections.clone(),
        );
        r.register(
            "audit_dropped_events",
            "Events that are missing from the audit log or from its copy in a stream",
            self.dropped_audit_events.clone(),
        );
        r.register_with_unit(
            "request",
            "Time from the last byte of a request to its response",
            Unit::Seconds,
            self.request_seconds.clone(),
        );

        r.register("puts", "Puts that shard leaders on this node accepted", self.puts.clone());
        r.register(
            "put_records",
            "Records that shard leaders on this node accepted",
            self.put_records.clone(),
        );
        r.register(
            "put_bytes",
            "Bytes (data and partition keys) that shard leaders on this node accepted",
            self.put_bytes.clone(),
        );
        r.register("acks", "Puts acknowledged", self.acks.clone());
        r.register("ack_records", "Records acknowledged", self.ack_records.clone());
        r.register(
            "refusals",
            "Put attempts that a replica refused or whose outcome is unknown, and puts that the \
             router abandoned, by reason",
            self.refusals.clone(),
        );
        r.register_with_unit(
            "append",
            "Time from the arrival of a put at the shard leader to its acknowledgment",
            Unit::Seconds,
            self.append_seconds.clone(),
        );
        r.register(
            "deduplicated_records",
            "Retried records that were deduplicated and returned their original sequence number",
            self.deduplicated_records.clone(),
        );
        r.register(
            "forgotten_calls",
            "Calls that shard leaders on this node evicted from the deduplication window before \
             ten minutes because it was full",
            self.forgotten_calls.clone(),
        );

        r.register("read_records", "Records returned to readers", self.read_records.clone());
        r.register("read_bytes", "Bytes of data returned to readers", self.read_bytes.clone());

        r.register("fsyncs", "Fsyncs of the shared log", self.fsyncs.clone());
        r.register_with_unit(
            "fsync",
            "Duration of one write and fsync of the shared log",
            Unit::Seconds,
            self.fsync_seconds.clone(),
        );
        r.register(
            "fsync_failures",
            "Failed writes or fsyncs of the shared log; the node stops at the first",
            self.fsync_failures.clone(),
        );
        r.register(
            "log_bytes_written",
            "Bytes written to the shared log",
            self.log_bytes_written.clone(),
        );
        r.register(
            "log_zero_fill_bytes",
            "Zeros written to files that become segments of the shared log",
            self.log_zero_fill_bytes.clone(),
        );
        self.register_log(r);
        r.register("log_segments", "Segments of the shared log", self.log_segments.clone());
        r.register("log_bytes", "Bytes of the shared log on disk", self.log_bytes.clone());
        r.register(
            "torn_tails",
            "Torn tails of the shared log that were truncated at startup",
            self.torn_tails.clone(),
        );

        r.register("groups", "Raft groups open on this node", self.groups.clone());
        r.register("led_groups", "Raft groups that this node leads", self.led_groups.clone());
        r.register(
            "dormant_groups",
            "Closed shards that are read without a Raft group",
            self.dormant_groups.clone(),
        );
        r.register(
            "tables_bytes",
            "Size of the items and indexes of the lease tables, which is limited to 32 MiB",
            self.tables_bytes.clone(),
        );
        r.register("term", "Current term of a Raft group", self.terms.clone());
        r.register("elections", "Elections that this node won", self.elections.clone());

        r.register(
            "trims",
            "Times that this node, as shard leader, trimmed expired records",
            self.trims.clone(),
        );
        r.register(
            "purges",
            "Times that this node purged the log of a Raft group",
            self.purges.clone(),
        );
        r.register(
            "trimming_paused",
            "Shards led by this node that keep expired records because it cannot commit their trims",
            self.trimming_paused.clone(),
        );
        r.register(
            "clock_steps",
            "Times that this node's wall clock was set, or its machine slept",
            self.clock_steps.clone(),
        );
        r.register(
            "task_restarts",
            "Times that a background task of this node panicked and was restarted",
            self.task_restarts.clone(),
        );

        r.register("reshards", "Splits and merges that this node completed", self.reshards.clone());
        r.register_with_unit(
            "reshard_step",
            "Duration of one step of a split or merge",
            Unit::Seconds,
            self.reshard_step_seconds.clone(),
        );
        r.register_with_unit(
            "reshard_pause",
            "Time for which the shards of a split or merge accept no puts",
            Unit::Seconds,
            self.reshard_pause_seconds.clone(),
        );

        r.register(
            "replica_lag_entries",
            "Entries by which a replica lags, for Raft groups that this node leads",
            self.replica_lag.clone(),
        );
        r.register(
            "peers_with_lost_memory",
            "Nodes that are missing entries they had acknowledged to this node; stop these nodes",
            self.lost_memories.clone(),
        );
        r.register(
            "relayed_peers",
            "Peers that this node reaches only through another node",
            self.relayed_peers.clone(),
        );
        r.register(
            "invariant_violations",
            "Internal checks that failed, which is a bug; the log has the first failure of each",
            crate::planted::VIOLATIONS.clone(),
        );
        r.register(
            "diverged_groups",
            "Groups whose leader lacks entries that this node knows to be committed",
            self.diverged_groups.clone(),
        );

        r.register("queue_depth", "Bytes or entries waiting in a queue", self.queue_depth.clone());
        r.register(
            "on_demand_steps",
            "Splits and merges of on-demand streams that this node started because of their load",
            self.on_demand_steps.clone(),
        );
        r.register(
            "hot_keys",
            "On-demand shards with so much load on one key that a split does not help; 0 unless this node leads the metadata",
            self.hot_keys.clone(),
        );

        self.register_disk(r);
        self.register_durability(r);
        self.register_faults(r);
        r.register_collector(Box::new(self.reported.clone()));
    }

    fn register_disk(&self, r: &mut Registry) {
        r.register(
            "disk_free_bytes",
            "Free bytes on the disk of the shared log",
            self.disk_free.clone(),
        );
        r.register(
            "disk_reserve_bytes",
            "Free bytes below which this node stores no new records",
            self.disk_reserve.clone(),
        );
        r.register(
            "disk_low",
            "1 while this node stores no new records because its disk is nearly full",
            self.disk_low.clone(),
        );
    }

    fn register_faults(&self, r: &mut Registry) {
        r.register(
            "faults_on",
            "Injected faults that are active on this node",
            self.faults_on.clone(),
        );
        r.register("faults", "Faults injected on this node", self.faults.clone());
        r.register(
            "fault_hits",
            "Messages, connections, disk operations and calls that injected faults affected",
            self.fault_hits.clone(),
        );
        r.register(
            "zone_delay_seconds",
            "Delay that this node adds to each message to another zone",
            self.zone_delay_seconds.clone(),
        );
    }
}
