//! How far the programs have come, by their lines or by what is witnessed. Pure.
//!
//! Must not judge: it only tells the trial when to go on.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tristream_checker::history::{Name, Position, SequenceNumber};
use tristream_checker::recording::Says;
use tristream_checker::recording::trial::testimony::News;

/// The producer and the number of a record.
type Id = (Name, u64);

/// Records are ranked by their first calls, from 1.
#[derive(Default)]
pub(super) struct Tally {
    /// The rank of the newest record.
    pub(super) sent: u64,
    /// The highest rank that is acknowledged.
    pub(super) acked: u64,
    /// The most calls that any record was in, since the trial has last reset it.
    pub(super) most_calls: u64,
    pub(super) processed: u64,
    /// The number of the consumer that has written the last line.
    pub(super) last_worker: usize,
    /// Whether its last line is a checkpoint beyond the work.
    pub(super) is_saved_ahead: bool,
    /// Each shard's latest acknowledged rank.
    pub(super) active_shards: HashMap<Name, u64>,
    unacked: HashMap<Id, Call>,
    /// The acknowledged records that no consumer has passed.
    waiting: BTreeMap<Position, Call>,
    waiting_by_key: HashMap<String, BTreeSet<Position>>,
    /// The records whose key a consumer has passed in a later shard, but not in their own.
    overtaken: BTreeSet<Position>,
    last_processed: HashMap<Name, Position>,
}

struct Call {
    rank: u64,
    key: String,
    /// How often it was sent.
    calls: u64,
}

impl Tally {
    /// Counts a step of a program without lines.
    pub(super) fn add_news(&mut self, news: News) {
        let by = Name::of("witness");
        match news {
            News::Sent { record, key } => self.invoke((by, record), key),
            News::Acked { record, at, is_awaited } => {
                self.acknowledge((by, record), at, is_awaited)
            }
            News::Processed(at) => self.process(at),
        }
    }

    /// Counts a line that the program `by` has written into the file with this number.
    pub(super) fn add(&mut self, by: Name, says: Says, file: usize) {
        match says {
            Says::Invoke(call) => self.invoke((by, call.record), call.key.unwrap_or_default()),
            Says::Ok { record, position } => self.acknowledge((by, record), position, true),
            Says::Processed(at) => {
                self.last_worker = file;
                self.process(at);
            }
            Says::Checkpoint(at) => {
                self.last_worker = file;
                self.is_saved_ahead = self.last_processed.get(&at.shard) < Some(&at);
            }
            _ => {}
        }
    }

    fn process(&mut self, at: Position) {
        self.processed += 1;
        self.is_saved_ahead = false;
        let last = self.last_processed.entry(at.shard).or_insert(at);
        *last = at.max(*last);
        self.pass(at);
    }

    /// The producer has ended, and its next run may use the same numbers.
    pub(super) fn forget_unacked(&mut self) {
        self.unacked.clear();
    }

    /// How many records up to this rank wait for a consumer.
    pub(super) fn backlog(&self, rank: u64) -> usize {
        self.waiting.values().filter(|call| call.rank <= rank).count()
    }

    /// How many records of parent shards a consumer has left behind.
    pub(super) fn overtaken(&self) -> usize {
        self.overtaken.len()
    }

    /// Whether a consumer has come as far as this record.
    pub(super) fn has_reached(&self, at: Position) -> bool {
        self.last_processed.get(&at.shard) >= Some(&at)
    }

    pub(super) fn has_processed(&self, shard: Name) -> bool {
        self.last_processed.contains_key(&shard)
    }

    /// Whether every record up to this rank is acknowledged.
    pub(super) fn is_acked_through(&self, rank: u64) -> bool {
        self.unacked.values().all(|call| call.rank > rank)
    }

    fn invoke(&mut self, id: Id, key: String) {
        if let Some(call) = self.unacked.get_mut(&id) {
            call.calls += 1;
            self.most_calls = self.most_calls.max(call.calls);
        } else {
            self.sent += 1;
            self.unacked.insert(id, Call { rank: self.sent, key, calls: 1 });
        }
    }

    fn acknowledge(&mut self, id: Id, at: Position, is_awaited: bool) {
        let Some(call) = self.unacked.remove(&id) else { return };
        self.acked = self.acked.max(call.rank);
        self.active_shards.insert(at.shard, call.rank);

        // A consumer may rightly skip the copy of a resent record.
        if call.calls > 1 || !is_awaited {
            return;
        }
        self.waiting_by_key.entry(call.key.clone()).or_default().insert(at);
        self.waiting.insert(at, call);

        // The line of the consumer may come first.
        if self.has_reached(at) {
            self.pass(at);
        }
    }

    /// A consumer has passed all earlier records of the shard, and of the key in the ancestors.
    fn pass(&mut self, at: Position) {
        if let Some(call) = self.waiting.get(&at)
            && let Some(of_key) = self.waiting_by_key.get_mut(&call.key)
        {
            for earlier in of_key.extract_if(..=at, |_| true) {
                if self.waiting.remove(&earlier).is_some() {
                    self.overtaken.insert(earlier);
                }
            }
        }

        let first = Position { number: SequenceNumber::default(), ..at };
        self.waiting.extract_if(first..=at, |_, _| true).for_each(drop);
        self.overtaken.extract_if(first..=at, |_| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tristream_checker::recording::parse_alone;

    use super::*;

    /// Each step is an event, a record, a shard and a sequence number. The key is the parity.
    fn after(steps: &[(&str, u64, &str, u64)]) -> Tally {
        let mut tally = Tally::default();
        for (event, record, shard, number) in steps {
            let line = json!({"at_ms": 0, "by": "p", "event": event, "record": record, "data": "",
                "shard": shard, "key": (record % 2).to_string(),
                "sequence_number": number.to_string()});
            let (by, says) = parse_alone(line.to_string().as_bytes()).unwrap();
            tally.add(by, says, 0);
        }
        tally
    }

    #[test]
    fn a_record_waits_until_its_shard_or_its_key_is_passed() {
        let puts = [(1, "s0", 1), (2, "s0", 2), (3, "s0", 3), (5, "s1", 4)];
        let puts = puts.map(|(n, shard, at)| [("invoke", n, "", 0), ("ok", n, shard, at)]).concat();
        assert_eq!(after(&puts).backlog(4), 4);
        assert_eq!(after(&puts).backlog(2), 2);

        for (shard, number, left) in [("s0", 2, 2), ("s1", 4, 1)] {
            let work = [("processed", 0, shard, number)];
            assert_eq!(after(&[&puts[..], &work].concat()).backlog(4), left);
            assert_eq!(after(&[&work, &puts[..]].concat()).backlog(4), left);
        }
    }

    #[test]
    fn a_record_is_overtaken_until_its_own_shard_is_passed() {
        let puts = [(1, "s0", 1), (3, "s0", 2), (5, "s1", 3)];
        let puts = puts.map(|(n, shard, at)| [("invoke", n, "", 0), ("ok", n, shard, at)]).concat();
        let overtaken = |work: &[(&str, u64)]| {
            let work = work.iter().map(|(shard, at)| ("processed", 0, *shard, *at));
            after(&Vec::from_iter(puts.iter().copied().chain(work))).overtaken()
        };

        assert_eq!(overtaken(&[("s0", 2), ("s1", 3)]), 0);
        assert_eq!(overtaken(&[("s1", 3)]), 2);
        assert_eq!(overtaken(&[("s1", 3), ("s0", 1)]), 1);
        assert_eq!(overtaken(&[("s1", 3), ("s0", 2)]), 0);
    }

    #[test]
    fn a_resent_record_is_not_waited_for() {
        let sent = [("invoke", 1, "", 0), ("unknown", 1, "", 0), ("invoke", 1, "", 0)];
        assert!(!after(&sent).is_acked_through(1));

        let tally = after(&[&sent[..], &[("ok", 1, "s0", 2)]].concat());
        assert!(tally.is_acked_through(1));
        assert_eq!(tally.backlog(1), 0);
    }
}
