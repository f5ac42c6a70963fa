//! The named scenarios. Each is a script that a user could have written.

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) shows: &'static str,
    pub(crate) script: &'static str,
    /// What `shows` claims, beyond the promises that every run checks.
    pub(crate) expect: &'static str,
}

impl Scenario {
    pub(crate) fn text(&self) -> String {
        format!(r#"{{"expect": {}, "events": {}}}"#, self.expect, self.script)
    }
}

pub(crate) const SCENARIOS: [Scenario; 15] = [
    Scenario {
        name: "leader-crash",
        shows: "A leader is killed. Followers take over, and retried puts are stored once.",
        expect: r#"{"new_leader_within": 5000, "holds": ["nothing_stored_twice"]}"#,
        script: r#"[{"at": 2000, "fault": "process_crash", "node": "leader", "back_after": 5000}]"#,
    },
    Scenario {
        name: "zone-outage",
        shows: "All nodes of a zone are killed. Two zones carry on, and the third catches up.",
        expect: r#"{"longest_wait": 9000, "holds": ["three_copies_again"]}"#,
        script: r#"[
            {"at": 2000, "fault": "power_loss", "nodes": ["leader_zone"], "back_after": 10000}]"#,
    },
    Scenario {
        name: "isolated-leader",
        shows: "Leaders are cut off. At leader-memory, acknowledged records are lost.",
        expect: r#"{"new_leader_within": 5000}"#,
        // A full cut loses nothing if the leader's last entries have already left. After a one-way
        // cut these are committed, and it acknowledges further ones.
        script: r#"[
            {"at": 1000, "fault": "one_way", "from": "leader", "lasts": 5000},
            {"at": 6000, "fault": "wait", "until": "whole"},
            {"at": 7000, "fault": "isolate", "node": "leader", "lasts": 5000},
            {"at": 12000, "fault": "wait", "until": "whole"},
            {"at": 13000, "fault": "one_way", "from": "leader", "lasts": 5000},
            {"at": 18000, "fault": "wait", "until": "whole"},
            {"at": 19000, "fault": "one_way", "from": "leader", "lasts": 5000}]"#,
    },
    Scenario {
        name: "one-way-partition",
        shows: "A leader cannot send, and then one cannot receive. Both are replaced.",
        expect: r#"{"new_leader_within": 5000}"#,
        script: r#"[
            {"at": 2000, "fault": "one_way", "from": "leader", "lasts": 5000},
            {"at": 7000, "fault": "wait", "until": "whole"},
            {"at": 9000, "fault": "one_way", "to": "leader", "lasts": 5000}]"#,
    },
    Scenario {
        name: "one-link-cut",
        shows: "Two zones lose their link, and the third reaches both. All clients are served.",
        expect: r#"{"longest_wait": 15000}"#,
        script: r#"[{"at": 2000, "fault": "bridge", "a": 0, "b": 2, "lasts": 25000}]"#,
    },
    Scenario {
        name: "gray-link",
        shows: "One link, and then a leader, passes only small messages. Puts continue.",
        expect: r#"{"longest_wait": 15000}"#,
        script: r#"[
            {"at": 2000, "fault": "gray_link", "node": 0, "peer": 2, "bytes_max": 1400, "lasts": 20000},
            {"at": 22000, "fault": "wait", "until": "whole"},
            {"at": 24000, "fault": "gray_link", "node": "leader", "bytes_max": 1400, "lasts": 20000}]"#,
    },
    Scenario {
        name: "long-outage",
        shows: "A node returns with a backlog over narrow links. Puts continue meanwhile.",
        expect: r#"{"longest_wait": 9000, "holds": ["three_copies_again"]}"#,
        // A restart ends the faults of a node, so the other ends narrow its links.
        script: r#"[
            {"at": 1000, "fault": "process_crash", "node": 2, "back_after": 35000},
            {"at": 35000, "fault": "narrow_link", "node": 0, "peer": 2, "kbits": 10000, "lasts": 20000},
            {"at": 35000, "fault": "narrow_link", "node": 1, "peer": 2, "kbits": 10000, "lasts": 20000}]"#,
    },
    Scenario {
        name: "paused-leader",
        shows: "A leader freezes and is replaced. When it resumes, it cannot fork the log.",
        expect: r#"{"new_leader_within": 5000, "holds": ["order_within_shard"]}"#,
        script: r#"[{"at": 2000, "fault": "pause", "node": "leader", "lasts": 5000}]"#,
    },
    Scenario {
        name: "split-during-failover",
        shows: "Shards are split while their leaders fail. Every key keeps its order.",
        expect: r#"{"reshards": 2, "holds": ["order_per_key"]}"#,
        script: r#"[
            {"at": 2000, "fault": "process_crash", "node": "leader", "back_after": 4000},
            {"at": 1990, "fault": "split"},
            {"at": 6000, "fault": "wait", "until": "whole"},
            {"at": 8000, "fault": "isolate", "node": "leader", "lasts": 4000},
            {"at": 8200, "fault": "split"}]"#,
    },
    Scenario {
        name: "all-nodes-crash",
        shows: "All nodes are killed at once. Puts resume when two zones have recovered.",
        expect: r#"{"longest_wait": 14000}"#,
        script: r#"[
            {"at": 2000, "fault": "power_loss_everywhere", "back_after": [2000, 3000, 15000]}]"#,
    },
    Scenario {
        name: "power-loss",
        shows: "All nodes lose their unsynced writes. At quorum-memory, records are lost.",
        expect: r#"{"holds": ["acks_are_durable"]}"#,
        // Each zone returns late once, so that a record on only one disk is lost too.
        script: r#"[
            {"at": 2000, "fault": "power_loss_everywhere", "drop_unsynced": true, "back_after": [6000, 1000, 1000]},
            {"at": 8000, "fault": "wait", "until": "whole"},
            {"at": 10000, "fault": "power_loss_everywhere", "drop_unsynced": true, "back_after": [1000, 6000, 1000]},
            {"at": 16000, "fault": "wait", "until": "whole"},
            {"at": 18000, "fault": "power_loss_everywhere", "drop_unsynced": true, "back_after": [1000, 1000, 6000]}]"#,
    },
    Scenario {
        name: "slow-disk",
        shows: "A leader's disk is slow, and then one stalls. Two other disks make a quorum.",
        expect: r#"{"longest_wait": 11000}"#,
        script: r#"[
            {"at": 2000, "fault": "slow_sync", "node": "leader", "up_to": 300, "lasts": 5000},
            {"at": 9000, "fault": "stalled_disk", "node": "leader", "lasts": 12000}]"#,
    },
    Scenario {
        name: "corrupt-record",
        shows: "A bit flips in a stored record. Its node repairs it from another zone.",
        expect: r#"{"holds": ["acked_records_survive", "no_phantom_records"]}"#,
        script: r#"[{"at": 3000, "fault": "rot", "node": "leader", "bits": 1}]"#,
    },
    Scenario {
        name: "lost-disk",
        shows: "One node's copy of ALL streams is deleted, and rebuilt from the other zones.",
        expect: r#"{"holds": ["three_copies_again"]}"#,
        script: r#"[{"at": 2000, "fault": "lost_disk", "node": "leader", "back_after": 1000}]"#,
    },
    Scenario {
        name: "archive-outage",
        shows: "The archive is unreachable. Puts and a split continue, and uploads catch up.",
        expect: r#"{"failed_calls": 0, "longest_wait": 7000, "reshards": 1}"#,
        script: r#"[
            {"at": 1000, "fault": "archive_outage", "lasts": 8000},
            {"at": 2000, "fault": "split"}]"#,
    },
];
