//! A stream in memory, with producers, readers that lag, a consumer group and one split.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tristream_client::domain::{Durability, HashKey, HashKeyRange};

use crate::history::{Event, History, Position, SequenceNumber, ShardSeen, Stored};
use crate::losses::{self, Losses};
use crate::promises::{self, Verdict};
use crate::rounds::{Readers, Rounds, Total};

pub(super) const LIVE: [&str; 2] = ["one", "two"];
const PRODUCERS: usize = 3;
const SPLIT_AT_STEP: usize = 150;

/// Happens once, at the next chance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    LosesAcked,
    StoresRefused,
    RepeatsOld,
    ReaderSkips,
    ReaderRepeats,
    GroupSkips,
}

pub(super) struct Shard {
    seen: ShardSeen,
    pub(super) log: Vec<Stored>,
    /// How many records each live reader, and then the group, has got.
    read: [usize; 3],
}

impl Shard {
    fn new(name: &str, first: u128, last: u128, parents: &[&str]) -> Shard {
        let range = HashKeyRange { first: HashKey(first), last: HashKey(last) };
        let parents = parents.iter().map(ToString::to_string).collect();
        let seen = ShardSeen { shard: name.to_owned(), range, parents, open: true };
        Shard { seen, log: Vec::new(), read: [0; 3] }
    }

    pub(super) fn expire_before(&mut self, number: u64) {
        let count = self.log.iter().filter(|it| it.position.number < numbered(number)).count();
        self.log.drain(..count);
        self.read = self.read.map(|read| read.saturating_sub(count));
    }
}

fn numbered(number: u64) -> SequenceNumber {
    SequenceNumber::parse(&number.to_string()).unwrap()
}

/// A record whose call is open, or may yet be stored.
struct Pending {
    number: u64,
    key: String,
    data: String,
    position: Option<Position>,
}

pub(super) struct Run {
    rng: SmallRng,
    level: Durability,
    pub(super) history: History,
    pub(super) rounds: Rounds,
    pub(super) shards: Vec<Shard>,
    open: [Option<Pending>; PRODUCERS],
    late: Vec<Pending>,
    steps: usize,
    numbers: u64,
    calls: usize,
    pub(super) acked: usize,
    unknown: usize,
    reads: usize,
    batches: u128,
    pub(super) flaw: Option<Flaw>,
    pub(super) unexpected: Option<&'static str>,
}

pub(super) struct Outcome {
    pub(super) totals: Vec<Total>,
    pub(super) losses: Losses,
    pub(super) rounds: Rounds,
    pub(super) history: History,
    pub(super) calls: usize,
    pub(super) acked: usize,
    /// As the clients have counted, and as the rounds have.
    pub(super) unknown: (usize, usize),
    pub(super) reads: usize,
}

impl Outcome {
    pub(super) fn of(&self, promise: &str) -> &Total {
        self.totals.iter().find(|total| total.promise == promise).unwrap()
    }
}

fn judge(history: &History) -> Vec<Verdict> {
    let mut verdicts = promises::judge(history);
    verdicts.push(promises::groups_deliver_in_order::check(history));
    verdicts.push(promises::batches_repeat_whole::check(history));
    verdicts
}

impl Run {
    pub(super) fn new(seed: u64, level: Durability) -> Run {
        Run {
            rng: SmallRng::seed_from_u64(seed),
            level,
            history: History::new(),
            rounds: Rounds::new("s", level),
            shards: vec![Shard::new("s0", 0, u128::MAX, &[])],
            open: Default::default(),
            late: Vec::new(),
            steps: 0,
            numbers: 0,
            calls: 0,
            acked: 0,
            unknown: 0,
            reads: 0,
            batches: 0,
            flaw: None,
            unexpected: None,
        }
    }

    pub(super) fn newest_number(&self) -> u64 {
        self.numbers
    }

    /// Each step takes 100 ms.
    pub(super) async fn work(&mut self, steps: usize) {
        for _ in 0..steps {
            tokio::time::advance(Duration::from_millis(100)).await;
            self.steps += 1;
            if self.steps == SPLIT_AT_STEP {
                self.shards[0].seen.open = false;
                self.shards.push(Shard::new("s1", 0, u128::MAX / 2, &["s0"]));
                self.shards.push(Shard::new("s2", u128::MAX / 2 + 1, u128::MAX, &["s0"]));
            }

            (0..PRODUCERS).for_each(|producer| self.produce(producer));
            if !self.late.is_empty() && self.rng.random_ratio(1, 60) {
                let late = self.late.remove(0);
                self.store(&late.key, &late.data);
            }
            for reader in 0..3 {
                if self.rng.random_ratio(1, 3) {
                    self.read(reader);
                }
            }
            self.try_round();
        }
    }

    fn has(&mut self, flaw: Flaw) -> bool {
        self.flaw.take_if(|it| *it == flaw).is_some()
    }

    fn next_position(&mut self, key: &str) -> (usize, Position) {
        let owns = |it: &Shard| it.seen.open && it.seen.range.contains(HashKey::of(key));
        let index = self.shards.iter().position(owns).unwrap();
        self.numbers += 1;
        let shard = self.shards[index].seen.shard.as_str().into();
        (index, Position { shard, number: numbered(self.numbers) })
    }

    fn store(&mut self, key: &str, data: &str) -> Position {
        let (index, position) = self.next_position(key);
        let stored = Stored { position, key: key.to_owned(), data: data.to_owned().into() };
        self.shards[index].log.push(stored);
        position
    }

    /// Ends the open call, unless its response is slow, and sends the next.
    fn produce(&mut self, producer: usize) {
        if self.open[producer].is_some() && self.rng.random_ratio(1, 4) {
            return;
        }
        self.end_call(producer);

        self.calls += 1;
        let key = format!("{producer}-k{}", self.rng.random_range(0..3));
        let data = format!("{} {}", self.calls, "x".repeat(self.rng.random_range(0..150)));
        let id = self.history.intend(Some(key.clone()), &data);
        self.history.push_sent(&format!("p{producer}"), &[id]);

        let position = if self.has(Flaw::LosesAcked) {
            Some(self.next_position(&key).1)
        } else {
            self.rng.random_ratio(9, 10).then(|| self.store(&key, &data))
        };
        if self.has(Flaw::RepeatsOld) {
            let old =
                self.shards[0].log[self.rng.random_range(0..self.shards[0].log.len())].clone();
            self.store(&old.key, str::from_utf8(&old.data).unwrap());
        }
        self.open[producer] =
            Some(Pending { number: self.history[id].number, key, data, position });
    }

    fn end_call(&mut self, producer: usize) {
        let Some(call) = self.open[producer].take() else { return };
        let id = self.history.numbered(call.number).expect("an open call is carried over");
        match call.position {
            Some(position) => {
                self.acked += 1;
                self.history.push(Event::Acked(id, position));
            }
            None if self.rng.random_ratio(1, 4) => {
                self.unknown += 1;
                self.history.push(Event::Unknown(id));
                self.late.push(call);
            }
            None => {
                self.history.push(Event::Refused(id));
                if self.has(Flaw::StoresRefused) {
                    self.store(&call.key, &call.data);
                }
            }
        }
    }

    /// The reader gets all that is new, parents first.
    fn read(&mut self, reader: usize) {
        for index in 0..self.shards.len() {
            let shard = &mut self.shards[index];
            let from = std::mem::replace(&mut shard.read[reader], shard.log.len());
            let mut records = shard.log[from..].to_vec();
            let name = shard.seen.shard.clone();
            if records.len() < 2 {
                shard.read[reader] = if shard.seen.open { from } else { shard.log.len() };
                if shard.seen.open || records.is_empty() {
                    continue;
                }
            }

            let is_group = reader == LIVE.len();
            let skip = if is_group { Flaw::GroupSkips } else { Flaw::ReaderSkips };
            let is_acked = self.history.acks().any(|(_, at)| *at == records[0].position);
            if records.len() > 1 && is_acked && self.has(skip) {
                records.remove(0);
            }
            if !is_group && from > 0 && self.has(Flaw::ReaderRepeats) {
                records.insert(0, self.shards[index].log[self.rng.random_range(0..from)].clone());
            }

            if is_group {
                self.batches += 1;
                let number = self.history.note_batch("m", self.batches, (name, 1), records);
                self.history.group.note_end(number, true);
            } else {
                self.reads += records.len();
                self.history.push_reads(LIVE[reader], &records);
            }
        }
    }

    fn listing(&self) -> Vec<ShardSeen> {
        self.shards.iter().map(|shard| shard.seen.clone()).collect()
    }

    fn try_round(&mut self) {
        let readers = Readers { names: &LIVE, has_group: true };
        let Some(round) = self.history.end_round(&readers, self.listing(), 30) else { return };
        let level = self.level;
        let broken = self.rounds.check(round, &|history| losses::verdicts(history, level, judge));
        self.unexpected = self.unexpected.or(broken);
    }

    /// Ends the calls, reads everything back, and judges.
    pub(super) fn finish(mut self) -> Outcome {
        (0..PRODUCERS).for_each(|producer| self.end_call(producer));

        let mut audit = self.rounds.audit("last", &self.history);
        self.history.push(Event::Map(self.listing()));
        for shard in &self.shards {
            let kept = Vec::from_iter(shard.log.iter().filter(|it| audit.take(it)).cloned());
            self.history.push_reads("last", &kept);
            self.history.push(Event::ReadAll("last", shard.seen.shard.clone()));
        }
        self.rounds.conclude_audits(&[audit], &mut self.history);

        let verdicts = losses::verdicts(&mut self.history, self.level, judge);
        let (totals, losses) = self.rounds.finish(&self.history, &verdicts, true);
        let Run { rounds, history, calls, acked, unknown, reads, .. } = self;
        let unknown = (unknown, rounds.unknown());
        Outcome { totals, losses, rounds, history, calls, acked, unknown, reads }
    }
}
