//! The timeouts of consensus, and the settings of openraft that follow from them.
//!
//! Invariant: every setting that would break a promise is off, and says why. Must not know any open
//! group.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use openraft::SnapshotPolicy;
use tristream_base::planted;
use tristream_proto::domain::GroupId;

/// openraft's election timeout and lease. Neither may expire: a leader accepts no proposals after
/// its lease, and a candidate waits for a vote no longer than the timeout, although the voter's
/// disk may need longer. `leader_status` tracks the effective lease.
const ENDLESS_MS: u64 = 20 * 365 * 24 * 3_600_000;

/// How long a replica may take to receive and install a checkpoint.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeouts of every group.
#[derive(Clone, Debug)]
pub struct Config {
    /// The interval between the heartbeats of a leader that sends any. Pulses are sent twice as
    /// often.
    pub heartbeat: Duration,
    /// A follower considers its leader lost after hearing nothing from it for this long.
    pub election_timeout_min: Duration,
    /// The lease: a leader considers its quorum lost after hearing nothing from it for this long.
    pub election_timeout_max: Duration,
}

impl Config {
    pub(super) fn pulse(&self) -> Duration {
        (self.heartbeat / 2).max(Duration::from_millis(5))
    }

    pub(super) fn lease(&self) -> Duration {
        self.election_timeout_max
    }

    pub(super) fn openraft(&self, id: GroupId) -> anyhow::Result<Arc<openraft::Config>> {
        let mut config = openraft::Config {
            cluster_name: "tristream".to_owned(),
            heartbeat_interval: self.heartbeat.as_millis() as u64,
            election_timeout_min: self.election_timeout_min.as_millis() as u64,
            election_timeout_max: self.election_timeout_max.as_millis() as u64,
            // The log holds the shard's records, so no snapshot may replace it.
            // `Group::purge_trimmed` purges what retention has trimmed.
            snapshot_policy: SnapshotPolicy::Never,
            install_snapshot_timeout: SNAPSHOT_TIMEOUT.as_millis() as u64,
            max_in_snapshot_log_to_keep: u64::MAX >> 1,
            replication_lag_threshold: u64::MAX >> 1,
            max_payload_entries: 256,
            // The appenders keep these queues short.
            api_channel_size: Some(1024),
            state_machine_channel_size: Some(256),
            // A restarted leader would start an election without a pre-vote, and could depose its
            // successor.
            enable_leader_restore: Some(planted!(ResumedLeadership)),
            enable_pre_vote: Some(true),
            ..Default::default()
        };

        // Only the metadata group has openraft's own heartbeats, which tell each node how far its
        // view is behind.
        if !id.is_meta() {
            config.enable_tick = false;
            // Without ticks, this is only the time that the response to a heartbeat may take.
            config.heartbeat_interval = config.election_timeout_max;
        }

        // Only `takeover` starts elections.
        config.enable_elect = false;
        config.election_timeout_min = ENDLESS_MS;
        config.election_timeout_max = ENDLESS_MS + 1;

        Ok(Arc::new(config.validate().context("settings of Raft")?))
    }
}
