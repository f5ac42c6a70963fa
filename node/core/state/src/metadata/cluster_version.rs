//! The cluster version: the newest commands and formats that every node of the cluster knows.
//!
//! Invariant: it never falls, and it rises to a version only after every node has said that it
//! speaks this version. So a node of an older program meets no command that it does not know. Pure.
//! Must not know how nodes are asked.

/// The cluster version before any was committed.
pub const FIRST: u32 = 1;

/// The newest cluster version that this program speaks.
///
/// A change that older programs cannot read (a command, a field of one, a format that peers or
/// other nodes' disks get) raises it, and the version of the program with it. A new command also
/// names it in `Command::since`.
pub const NEWEST: u32 = 11;

/// The first version in which a change does nothing once a later attempt of its call was answered.
pub const LATE_ATTEMPTS: u32 = 11;

/// The first version that resumes the access keys that a restore has paused.
pub(crate) const PAUSED_KEYS: u32 = 11;

/// The first version whose restore points can hold storage keys.
pub(crate) const ARCHIVED_KEYS: u32 = 11;

/// The first version in which all nodes send the fault token over TLS, if the cluster requires it.
pub const TOKEN_OVER_TLS: u32 = 11;

/// The first version that remembers which request was the first attempt of a call.
pub const FIRST_ATTEMPTS: u32 = 10;

/// The first version that remembers deleted streams, and the calls that have changed streams.
pub const RECENT: u32 = 10;

/// The first version in which a cluster without a secret encrypts records.
pub const STORAGE_KEY: u32 = 10;

/// The first version that can require TLS for AWS calls.
pub const REQUIRED_TLS: u32 = 10;

/// The first version that resumes the jobs that a restore has paused.
pub(crate) const PAUSED_JOBS: u32 = 10;

/// The first version whose commands carry the direction of a change of retention, and the condition
/// that a stream is unused.
pub const CONDITIONS: u32 = 9;

/// The first version that stores the settings on which nodes must agree, and marks the streams of
/// deliveries.
pub const AGREEMENT: u32 = 8;

/// The first version with an archive.
pub const ARCHIVE: u32 = 8;

/// The first version with queues.
pub const QUEUES: u32 = 8;

/// The first version that refuses a step of autoscaling for a stream that has become provisioned.
pub(super) const NO_LATE_STEPS: u32 = 8;

/// The first version in which a zone can have several nodes.
pub const GROWTH: u32 = 7;

/// The first version with a cluster secret, users and encrypted records.
pub const SECURITY: u32 = 6;

/// The first version with lease tables.
pub const TABLES: u32 = 5;

/// The first version in which a node can join in place of a lost one.
pub const JOINS: u32 = 4;

/// The first version in which streams have settings, accounts and regions.
pub const SETTINGS: u32 = 3;

/// The first version in which nodes send pulses in the place of each shard's heartbeats, and so
/// bear thousands of shards.
pub(crate) const PULSES: u32 = 3;

/// The version to which the cluster can rise, if each of its nodes speaks the versions up to that
/// in `spoken`. `None` stands for a node that did not answer.
pub fn next(current: u32, spoken: &[Option<u32>]) -> Option<u32> {
    let common = spoken.iter().copied().min().flatten();
    common.filter(|common| *common > current)
}

/// Refuses what needs a version that the cluster does not have yet.
pub(super) fn check(needed: u32, current: u32) -> Result<(), String> {
    if needed <= current {
        return Ok(());
    }
    Err(format!(
        "this needs cluster version {needed}, and the cluster has version {current} until every \
         node runs a newer binary: `tristream status` names those that do not"
    ))
}

/// Refuses a version that this node does not speak.
pub(super) fn check_spoken(version: u32, newest: u32) -> Result<(), String> {
    if version <= newest {
        return Ok(());
    }
    Err(format!(
        "the cluster has version {version}, but this binary supports only versions up to \
         {newest}: start the newer binary"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_rises_to_what_every_node_speaks() {
        assert_eq!(next(1, &[Some(2), Some(2), Some(2)]), Some(2));
        assert_eq!(next(1, &[Some(4), Some(3), Some(5)]), Some(3));
        assert_eq!(next(1, &[Some(2), Some(1), Some(2)]), None, "one is older");
        assert_eq!(next(1, &[Some(2), None, Some(2)]), None, "one is away, and may be older");
        assert_eq!(next(3, &[Some(2), Some(2), Some(2)]), None, "it never falls");
        assert_eq!(next(1, &[]), None);
    }

    #[test]
    fn what_is_refused_says_what_to_do() {
        assert_eq!((check(2, 2), check(1, 2)), (Ok(()), Ok(())));
        assert!(check(2, 1).is_err_and(|why| why.contains("tristream status")));
        assert_eq!(check_spoken(2, 2), Ok(()));
        assert!(check_spoken(3, 2).is_err_and(|why| why.contains("start the newer binary")));
    }
}
