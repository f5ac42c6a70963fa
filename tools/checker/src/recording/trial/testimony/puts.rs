//! Tells the records in a producer's calls apart.
//!
//! A record is known by its ID, or else by its data. If it appears again in the same run, it is
//! resent, unless its last call had succeeded as a whole. The producer then has records that are
//! alike, and none of those is judged.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use tristream_client::Aggregate;
use tristream_client::domain::{
    HashKey, HashKeyRange, PartitionKey, SequenceNumber, ShardId, StoredRecord, Timestamp,
};

use super::Caller;
use super::ids::{IdRule, Ids};
use crate::history::{Name, Position};

/// A record as it is sent or stored.
#[derive(Clone, Debug)]
pub struct Content {
    /// Its partition key.
    pub key: String,
    /// Its explicit hash key.
    pub hash: Option<HashKey>,
    /// Its data.
    pub data: Bytes,
}

impl Content {
    /// Its user records, if it is an aggregate of the KPL.
    fn unpack(&self) -> Option<Vec<Content>> {
        let stored = StoredRecord {
            sequence_number: SequenceNumber::start_of(ShardId::from(0), 0),
            arrival: Timestamp(0),
            partition_key: PartitionKey::absent(),
            data: self.data.clone(),
        };
        let records = Aggregate::parse(&stored).ok()??.user_records().map(|record| Content {
            key: record.partition_key.as_str().to_owned(),
            hash: record.explicit_hash_key,
            data: record.data,
        });
        Some(records.collect())
    }

    fn hash_key(&self) -> HashKey {
        self.hash.unwrap_or_else(|| HashKey::of(&self.key))
    }
}

/// What a producer was told of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is acknowledged.
    Stored(Position),
    /// It was throttled, alone or with its call.
    Throttled,
    /// Its call has succeeded, but the record got `InternalFailure`.
    InternalFailure,
    /// It is certainly not stored, for another reason.
    Refused,
    /// It may be stored or not.
    Unknown,
}

/// A step of the programs, by which a trial knows when to go on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`record` numbers the records, and `at` is where one is stored")]
pub enum News {
    /// A record is in a call of the application, for the first time or again.
    Sent { record: u64, key: String },
    /// `is_awaited` says whether it has an ID of its own, which the output must show.
    Acked { record: u64, at: Position, is_awaited: bool },
    /// The ID of an acknowledged record is in the output.
    Processed(Position),
}

/// A user record of one run.
#[derive(Clone, Debug)]
pub(in crate::recording::trial) struct Record {
    pub key: String,
    pub data: Bytes,
    pub id: Option<String>,
    /// The first record of any run that has its ID.
    pub owner: Option<usize>,
    /// It has at least one.
    pub attempts: Vec<Attempt>,
    /// Another record of its run cannot be told from it.
    pub has_twin: bool,
    /// It was in an aggregate with a key of another shard, which consumers may skip or not.
    pub was_misplaced: bool,
    is_output: bool,
}

/// One request that had the record.
#[derive(Clone, Debug)]
pub(in crate::recording::trial) struct Attempt {
    pub caller: Caller,
    /// Whether an SDK has repeated the attempt before it, unknown to the application.
    pub is_retry: bool,
    /// `None` while it is under way.
    pub outcome: Option<Outcome>,
    /// Whether every record of the request was stored.
    pub is_clean: bool,
    /// Whether the trial may have stored it twice.
    pub is_doubled: bool,
    invocation: Option<String>,
    /// Its place within an aggregate.
    entry: usize,
}

/// A place at which the stream has a user record.
#[derive(Clone, Debug)]
pub(in crate::recording::trial) struct Copy {
    pub at: Position,
    /// Its place within an aggregate.
    pub entry: usize,
    pub key: String,
}

impl Record {
    pub(in crate::recording::trial) fn first(&self) -> &Attempt {
        &self.attempts[0]
    }

    pub(in crate::recording::trial) fn last(&self) -> &Attempt {
        &self.attempts[self.attempts.len() - 1]
    }

    pub(in crate::recording::trial) fn run(&self) -> usize {
        self.first().caller.run
    }

    /// How often the application has sent it.
    pub(in crate::recording::trial) fn calls(&self) -> usize {
        self.attempts.iter().filter(|attempt| !attempt.is_retry).count()
    }

    pub(in crate::recording::trial) fn acked(&self) -> Option<Position> {
        self.attempts.iter().find_map(Attempt::acked)
    }

    pub(in crate::recording::trial) fn has_failed(&self) -> bool {
        self.attempts.iter().any(|attempt| attempt.outcome.is_some() && !attempt.is_acked())
    }

    pub(in crate::recording::trial) fn has_got(&self, outcome: Outcome) -> bool {
        self.attempts.iter().any(|attempt| attempt.outcome == Some(outcome))
    }

    /// Whether it may be stored at a place that no acknowledgment names.
    pub(in crate::recording::trial) fn is_in_doubt(&self) -> bool {
        let is_unknown = |outcome| matches!(outcome, Outcome::Unknown | Outcome::InternalFailure);
        self.attempts.iter().any(|it| it.is_doubled || it.outcome.is_none_or(is_unknown))
    }

    /// Its ID, or the beginning of its data.
    pub(in crate::recording::trial) fn label(&self) -> String {
        const CHARS_MAX: usize = 60;
        let text = self.id.clone().unwrap_or_else(|| String::from_utf8_lossy(&self.data).into());
        let rest = if text.chars().count() > CHARS_MAX { "…" } else { "" };
        format!("record {}{rest}", String::from_iter(text.chars().take(CHARS_MAX)))
    }
}

impl Attempt {
    pub(in crate::recording::trial) fn is_acked(&self) -> bool {
        self.acked().is_some()
    }

    fn acked(&self) -> Option<Position> {
        match self.outcome? {
            Outcome::Stored(at) => Some(at),
            _ => None,
        }
    }
}

/// A put that is under way. For each of its records, it has the user records.
#[derive(Debug)]
pub struct OpenPut(Vec<Vec<Entry>>);

#[derive(Debug)]
struct Entry {
    record: usize,
    attempt: usize,
    /// Set within an aggregate, whose own key has chosen the shard.
    hash_key: Option<HashKey>,
}

/// The user records of all puts, in the order in which they first appeared.
#[derive(Clone, Debug, Default)]
pub struct Puts {
    rule: IdRule,
    pub(in crate::recording::trial) records: Vec<Record>,
    /// The newest record of each run and identity.
    newest: HashMap<(usize, Bytes), usize>,
    ids: Ids,
    news: Vec<News>,
}

impl Puts {
    /// No puts yet. The rule finds the IDs of their records.
    pub fn new(rule: IdRule) -> Puts {
        Puts { rule, ..Puts::default() }
    }

    /// Notes a request. `invocation` is the ID that an SDK gives all attempts of one call.
    pub fn begin(&mut self, caller: Caller, invocation: Option<&str>, sent: &[Content]) -> OpenPut {
        let mut open = Vec::new();
        for content in sent {
            let unpacked = content.unpack();
            let is_aggregate = unpacked.is_some();

            let mut entries = Vec::new();
            for (entry, content) in unpacked.unwrap_or(vec![content.clone()]).iter().enumerate() {
                let record = self.identify(caller, invocation, content);
                let attempt = self.add_attempt(record, caller, invocation, entry);
                let hash_key = is_aggregate.then(|| content.hash_key());
                entries.push(Entry { record, attempt, hash_key });
            }
            open.push(entries);
        }
        OpenPut(open)
    }

    fn id_of(&self, data: &[u8]) -> Option<String> {
        self.rule.id_in(&String::from_utf8_lossy(data))
    }

    fn identity(&self, data: &Bytes) -> Bytes {
        match self.rule {
            IdRule::Whole => data.clone(),
            _ => self.id_of(data).map_or_else(|| data.clone(), Bytes::from),
        }
    }

    /// The record that has this content, which may be a new one without attempts.
    fn identify(&mut self, caller: Caller, invocation: Option<&str>, content: &Content) -> usize {
        let identity = (caller.run, self.identity(&content.data));
        let known = self.newest.get(&identity).copied();
        if let Some(known) = known {
            let last = self.records[known].last();
            let is_same_request = last.caller.call == caller.call;
            let is_same_call = invocation.is_some() && last.invocation.as_deref() == invocation;
            if !is_same_request && (is_same_call || !last.is_clean) {
                return known;
            }
            self.records[known].has_twin = true;
        }

        let record = self.records.len();
        let id = self.id_of(&content.data);
        self.newest.insert(identity, record);
        self.records.push(Record {
            key: content.key.clone(),
            data: content.data.clone(),
            owner: id.clone().map(|id| self.ids.add(id, record)),
            id,
            attempts: Vec::new(),
            has_twin: known.is_some(),
            was_misplaced: false,
            is_output: false,
        });
        record
    }

    fn add_attempt(
        &mut self,
        record: usize,
        caller: Caller,
        invocation: Option<&str>,
        entry: usize,
    ) -> usize {
        let Record { attempts, key, .. } = &mut self.records[record];
        let earlier = attempts.last().and_then(|last| last.invocation.as_deref());
        let is_retry = invocation.is_some() && earlier == invocation;
        if !is_retry {
            self.news.push(News::Sent { record: record as u64, key: key.clone() });
        }

        attempts.push(Attempt {
            caller,
            is_retry,
            outcome: None,
            is_clean: false,
            is_doubled: false,
            invocation: invocation.map(str::to_owned),
            entry,
        });
        attempts.len() - 1
    }

    /// Notes the response, with an outcome for each record as it was sent. A user record outside
    /// the range of its shard counts as refused, because the KPL sends it again.
    pub fn end(
        &mut self,
        put: OpenPut,
        outcomes: &[Outcome],
        ranges: &HashMap<Name, HashKeyRange>,
        is_doubled: bool,
    ) {
        let is_outside = |entry: &Entry, outcome: &Outcome| {
            let Outcome::Stored(at) = outcome else { return false };
            let range = ranges.get(&at.shard);
            range.zip(entry.hash_key).is_some_and(|(range, key)| !range.contains(key))
        };
        let is_misplaced =
            |entries: &[Entry], outcome| entries.iter().any(|it| is_outside(it, outcome));
        let is_clean = put.0.iter().zip(outcomes).all(|(entries, outcome)| {
            matches!(outcome, Outcome::Stored(_)) && !is_misplaced(entries, outcome)
        });

        for (entries, outcome) in put.0.iter().zip(outcomes) {
            let was_misplaced = is_misplaced(entries, outcome);
            for entry in entries {
                let own = if is_outside(entry, outcome) { Outcome::Refused } else { *outcome };
                let record = &mut self.records[entry.record];
                record.was_misplaced |= was_misplaced;

                let attempt = &mut record.attempts[entry.attempt];
                attempt.outcome = Some(own);
                attempt.is_clean = is_clean;
                attempt.is_doubled = is_doubled;
                self.announce(entry.record, own);
            }
        }
    }

    fn announce(&mut self, number: usize, outcome: Outcome) {
        let Outcome::Stored(at) = outcome else { return };
        let record = &self.records[number];
        let is_awaited = record.owner == Some(number) && !record.was_misplaced;
        self.news.push(News::Acked { record: number as u64, at, is_awaited });

        // A consumer may be quicker than the response.
        if record.is_output {
            self.news.push(News::Processed(at));
        }
    }

    /// Notes a line of output, which may have been noted before.
    pub fn hear(&mut self, line: &str) {
        for number in self.named_in(line) {
            let record = &mut self.records[number];
            if !std::mem::replace(&mut record.is_output, true) {
                self.news.extend(record.acked().map(News::Processed));
            }
        }
    }

    /// The records whose IDs are in a line. Of those that share an ID, it is the first.
    pub(in crate::recording::trial) fn named_in(&self, line: &str) -> Vec<usize> {
        self.ids.find(&self.rule, line)
    }

    /// What has happened since the last call.
    pub fn take_news(&mut self) -> Vec<News> {
        std::mem::take(&mut self.news)
    }

    /// The first record in words, if there are records and none of them has an ID.
    pub fn first_without_id(&self) -> Option<String> {
        let has_no_ids = self.records.iter().all(|record| record.id.is_none());
        if has_no_ids { self.records.first().map(Record::label) } else { None }
    }

    /// Whether this run has sent a record.
    pub fn has_any_of(&self, run: usize) -> bool {
        self.records.iter().rev().any(|record| record.run() == run)
    }

    /// Whether this run has yet to store a record that it first sent by the call with this number.
    pub fn has_unsent(&self, run: usize, call: u64) -> bool {
        let mut of_run = self.records.iter().filter(|record| record.run() == run);
        of_run.any(|record| record.first().caller.call <= call && record.acked().is_none())
    }

    /// The copies of each record, given what the stream holds in its order. A copy that several
    /// records could have left belongs to none.
    pub(in crate::recording::trial) fn copies(
        &self,
        stored: impl Iterator<Item = (Position, Content)>,
    ) -> Vec<Vec<Copy>> {
        let mut acked = HashMap::new();
        let mut in_doubt: HashMap<Bytes, HashSet<usize>> = HashMap::new();
        for (number, record) in self.records.iter().enumerate() {
            for attempt in &record.attempts {
                acked.extend(attempt.acked().map(|at| ((at, attempt.entry), number)));
            }
            if record.is_in_doubt() {
                in_doubt.entry(self.identity(&record.data)).or_default().insert(number);
            }
        }

        let mut copies = vec![Vec::new(); self.records.len()];
        for (at, content) in stored {
            let entries = content.unpack().unwrap_or(vec![content]);
            for (entry, Content { key, data, .. }) in entries.into_iter().enumerate() {
                let only = || in_doubt.get(&self.identity(&data)).filter(|all| all.len() == 1);
                if let Some(record) = acked.get(&(at, entry)).or_else(|| only()?.iter().next()) {
                    copies[*record].push(Copy { at, entry, key });
                }
            }
        }
        copies
    }
}
