//! What a KCL worker has done so far, according to the lines that it prints, and whether that is
//! correct.
//!
//! Must not know about processes or time. `cluster-tests/clients/README.md` lists the lines; all
//! others are log output.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};

use crate::runs::client_walks::rust_sdk::Records;

/// The progress of one worker.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Shards whose lease it has taken.
    pub(super) took: BTreeSet<String>,
    /// Whether it was asked to stop, which makes it give up its leases.
    pub(super) stopping: bool,
    read: Records,
    /// Shards that have delivered records since their last checkpoint.
    pending: BTreeSet<String>,
    /// The first sign of a lost lease.
    fault: Option<String>,
}

impl Progress {
    /// Takes one line of the worker's output.
    pub(super) fn note(&mut self, line: &str) {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        let fault = match words[..] {
            ["took", shard] => (!self.took.insert(shard.to_owned()))
                .then(|| format!("the worker took the lease of {shard} twice")),
            ["record", shard, key, data] => {
                self.read.entry(key.to_owned()).or_default().push(data.to_owned());
                self.pending.insert(shard.to_owned());
                None
            }
            ["checkpointed", shard] => {
                self.pending.remove(shard);
                None
            }
            ["lost", shard] => Some(format!("the worker lost the lease of {shard}")),
            ["failed", shard, ..] if shard.starts_with("shardId-") => {
                Some(format!("a checkpoint {line}"))
            }
            _ => None,
        };
        if !self.stopping && self.fault.is_none() {
            self.fault = fault;
        }
    }

    /// What the worker has yet to do for the records in `sent`; none if it has read and
    /// checkpointed them all. An error is final: waiting cannot correct it.
    pub(super) fn remaining(&self, sent: &Records) -> anyhow::Result<Option<String>> {
        if let Some(fault) = &self.fault {
            bail!("{fault}");
        }
        for (key, read) in &self.read {
            for (place, found) in read.iter().enumerate() {
                let expected = sent.get(key).and_then(|sent| sent.get(place));
                ensure!(expected == Some(found), "{key} delivered {found:?}, not {expected:?}");
            }
        }
        let count = |records: &Records| records.values().map(Vec::len).sum::<usize>();
        Ok(match count(sent) - count(&self.read) {
            0 => self.pending.first().map(|shard| format!("{shard} is not checkpointed")),
            unread => Some(format!("{unread} of {} records are not read", count(sent))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: &str = "took shardId-0\nrecord shardId-0 k a 1\nrecord shardId-0 k a 2\n";

    fn sent() -> Records {
        Records::from([("k".to_owned(), vec!["a 1".to_owned(), "a 2".to_owned()])])
    }

    fn after(output: &str) -> Progress {
        let mut progress = Progress::default();
        output.lines().for_each(|line| progress.note(line));
        progress
    }

    #[test]
    fn a_worker_is_done_when_all_records_are_read_and_checkpointed() {
        let remaining = |output: &str| after(output).remaining(&sent()).unwrap();
        assert_eq!(remaining("a log line").unwrap(), "2 of 2 records are not read");
        assert_eq!(remaining(READ).unwrap(), "shardId-0 is not checkpointed");
        assert_eq!(remaining(&format!("{READ}checkpointed shardId-0")), None);
    }

    #[test]
    fn a_repeated_skipped_or_unknown_record_is_an_error() {
        let repeated = format!("{READ}record shardId-0 k a 2");
        for output in [&repeated, "record shardId-0 k a 2", "record shardId-0 other a 1"] {
            assert!(after(output).remaining(&sent()).is_err(), "{output}");
        }
    }

    #[test]
    fn a_lost_lease_is_an_error_unless_the_worker_is_stopping() {
        for line in ["lost shardId-0", "took shardId-0", "failed shardId-0 no lease is held"] {
            for stopping in [false, true] {
                let mut progress = Progress { stopping, ..after(READ) };
                progress.note(line);
                progress.note("checkpointed shardId-0");
                assert_eq!(progress.remaining(&sent()).is_ok(), stopping, "{line}");
            }
        }
    }
}
