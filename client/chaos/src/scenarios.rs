//! The named scenarios. Each is a script that a user could have written.

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) shows: &'static str,
    pub(crate) script: &'static str,
}

pub(crate) const SCENARIOS: [Scenario; 11] = [
    Scenario {
        name: "leader-crash",
        shows: "A leader is killed. Followers take over, and retried puts are stored once.",
        script: r#"[{"at": 2000, "fault": "process_crash", "node": "leader", "back_after": 5000}]"#,
    },
    Scenario {
        name: "zone-outage",
        shows: "All nodes of a zone are killed. Two zones carry on, and the third catches up.",
        script: r#"[
            {"at": 2000, "fault": "power_loss", "nodes": ["leader_zone"], "back_after": 10000}]"#,
    },
    Scenario {
        name: "isolated-leader",
        shows: "Leaders are cut off. At leader-memory, acknowledged records are lost.",
        // A full cut loses nothing if the leader's last entries have already left. After a one-way cut these are committed,
        // and it acknowledges further ones.
        script: r#"[
            {"at": 1000, "fault": "one_way", "from": "leader", "lasts": 3000},
            {"at": 4000, "fault": "wait", "until": "whole"},
            {"at": 5000, "fault": "isolate", "node": "leader", "lasts": 3000},
            {"at": 8000, "fault": "wait", "until": "whole"},
            {"at": 9000, "fault": "one_way", "from": "leader", "lasts": 3000},
            {"at": 12000, "fault": "wait", "until": "whole"},
            {"at": 13000, "fault": "one_way", "from": "leader", "lasts": 3000}]"#,
    },
    Scenario {
        name: "one-way-partition",
        shows: "A leader cannot send, and then one cannot receive. Both are replaced.",
        script: r#"[
            {"at": 2000, "fault": "one_way", "from": "leader", "lasts": 5000},
            {"at": 7000, "fault": "wait", "until": "whole"},
            {"at": 9000, "fault": "one_way", "to": "leader", "lasts": 5000}]"#,
    },
    Scenario {
        name: "paused-leader",
        shows: "A leader freezes and is replaced. When it resumes, it cannot fork the log.",
        script: r#"[{"at": 2000, "fault": "pause", "node": "leader", "lasts": 5000}]"#,
    },
    Scenario {
        name: "split-during-failover",
        shows: "Shards are split while their leaders fail. Every key keeps its order.",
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
        script: r#"[
            {"at": 2000, "fault": "power_loss_everywhere", "back_after": [2000, 3000, 6000]}]"#,
    },
    Scenario {
        name: "slow-disk",
        shows: "A leader's disk is slow, and then one stalls. Two other disks make a quorum.",
        script: r#"[
            {"at": 2000, "fault": "slow_sync", "node": "leader", "up_to": 300, "lasts": 5000},
            {"at": 9000, "fault": "stalled_disk", "node": "leader", "lasts": 8000}]"#,
    },
    Scenario {
        name: "corrupt-record",
        shows: "A bit flips in a stored record. Its node repairs it from another zone.",
        script: r#"[{"at": 3000, "fault": "rot", "node": "leader", "bits": 1}]"#,
    },
    Scenario {
        name: "lost-disk",
        shows: "One node's copy of ALL streams is deleted, and rebuilt from the other zones.",
        script: r#"[{"at": 2000, "fault": "lost_disk", "node": "leader", "back_after": 1000}]"#,
    },
    Scenario {
        name: "archive-outage",
        shows: "The archive is unreachable. Puts and a split continue, and uploads catch up.",
        script: r#"[
            {"at": 1000, "fault": "archive_outage", "lasts": 5000},
            {"at": 2000, "fault": "split"}]"#,
    },
];
