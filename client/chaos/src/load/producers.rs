//! Producers that put records without pause, each through a client of its own, and note every call
//! in one history.
//!
//! Invariant: a producer has keys of its own and one call under way at a time; a call is in the
//! history before it is sent. Must not judge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tristream_checker::history::{Event, RecordId, Shared, with};

use super::{Failure, Outcome, Put, PutClient};
use crate::cluster::unstalled;
use crate::span::Span;

/// Keys of a producer: enough that each has some in every one of a few shards.
const KEYS: u32 = 8;
/// After a call of which no record was acked.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// A record is padded with fewer bytes than this.
pub(crate) const PADDING_SMALL: usize = 100;
/// The same where links are narrow or gray. Most such records exceed a packet.
pub(crate) const PADDING_LARGE: usize = 4_000;

/// How producers go about it.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Most records in a call.
    pub batch_max: usize,
    /// Between two calls.
    pub pause: Duration,
    /// Whether half of the records that failed are put once more, by a new call: they may then be
    /// stored twice.
    pub again: bool,
}

/// A call of which a client saw an error.
#[derive(Clone, Debug)]
pub struct Complaint {
    /// Which producer.
    pub producer: String,
    /// When the call began.
    pub begun: Instant,
    /// When the client gave up.
    pub ended: Instant,
    /// Why: of the first of its records that failed.
    pub failure: Failure,
}

/// What one client went through.
#[derive(Debug, Default)]
pub(crate) struct Experience {
    pub(crate) name: String,
    /// The node on which it stays, if it does.
    pub(crate) node: Option<String>,
    /// From the beginning of a put until its keys were written, or from an acknowledgment until the
    /// record was pushed.
    pub(crate) waits: Vec<Span>,
    /// The calls that failed after all their attempts, with their errors.
    pub(crate) failures: Vec<(Span, String)>,
}

/// By producer: the time of each call in milliseconds of the history, and its error.
type Calls = Arc<Mutex<BTreeMap<String, Vec<(Span, Option<String>)>>>>;

/// Producers at work.
pub struct Producers {
    stop: Arc<AtomicBool>,
    acks: Arc<AtomicUsize>,
    complaints: Arc<Mutex<Vec<Complaint>>>,
    calls: Calls,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Producers {
    /// Starts a producer for each client, under the client's name.
    pub fn start(
        clients: Vec<(String, Box<dyn PutClient>)>,
        stream: &str,
        seed: u64,
        pace: Pace,
        history: &Shared,
    ) -> Producers {
        Producers::start_padded(clients, stream, seed, pace, PADDING_SMALL, history)
    }

    /// The same with up to `padding` further bytes in each record.
    pub(crate) fn start_padded(
        clients: Vec<(String, Box<dyn PutClient>)>,
        stream: &str,
        seed: u64,
        pace: Pace,
        padding: usize,
        history: &Shared,
    ) -> Producers {
        let mut producers = Producers {
            stop: Arc::default(),
            acks: Arc::default(),
            complaints: Arc::default(),
            calls: Arc::default(),
            tasks: JoinSet::new(),
        };
        for (number, (name, client)) in (0_u64..).zip(clients) {
            producers.calls.lock().insert(name.clone(), Vec::new());
            let producer = Producer {
                name,
                client,
                stream: stream.to_owned(),
                rng: SmallRng::seed_from_u64(seed.wrapping_add(number)),
                pace,
                padding,
                history: history.clone(),
                acks: producers.acks.clone(),
                complaints: producers.complaints.clone(),
                calls: producers.calls.clone(),
                failed_keys: Vec::new(),
                made: 0,
            };
            producers.tasks.spawn(producer.run(producers.stop.clone()));
        }
        producers
    }

    /// How many producers are running.
    pub(super) fn count(&self) -> usize {
        self.tasks.len()
    }

    /// How many records have been acked so far.
    pub fn acks(&self) -> usize {
        self.acks.load(Ordering::Relaxed)
    }

    /// Every error that a client saw so far, in the order in which they ended.
    pub fn complaints(&self) -> Vec<Complaint> {
        self.complaints.lock().clone()
    }

    /// The producers with fewer than `count` successful calls since this time of the history, each
    /// with its last error.
    pub(crate) fn unserved(
        &self,
        since_ms: u64,
        count: usize,
        is_due: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut unserved = Vec::new();
        for (name, calls) in self.calls.lock().iter().filter(|(name, _)| is_due(name)) {
            let recent = calls.iter().rev().take_while(|(span, _)| span.start >= since_ms);
            if recent.clone().filter(|(_, error)| error.is_none()).count() < count {
                let error = recent.filter_map(|(_, error)| error.as_deref()).next();
                unserved.push(format!("{name} ({})", error.unwrap_or("no response")));
            }
        }
        unserved
    }

    /// The waits and the failed calls of each producer. A wait lasts through failed calls until one
    /// succeeds.
    pub(crate) fn experiences(&self) -> Vec<Experience> {
        let mut all = Vec::new();
        for (name, calls) in self.calls.lock().iter() {
            let waits = calls.split_inclusive(|(_, error)| error.is_none());
            let waits = waits.map(|calls| calls[0].0.start..calls[calls.len() - 1].0.end).collect();
            let failures =
                calls.iter().filter_map(|(span, why)| Some((span.clone(), why.clone()?)));
            all.push(Experience {
                name: name.clone(),
                node: None,
                waits,
                failures: failures.collect(),
            });
        }
        all
    }

    /// Waits until `count` more records were acked.
    pub async fn wait_acks(&mut self, count: usize, limit: Duration) -> anyhow::Result<()> {
        let enough = self.acks() + count;
        let mut spent = Duration::ZERO;
        while self.acks() < enough {
            if let Some(ended) = self.tasks.try_join_next() {
                ended??;
            }
            let acks = self.acks();
            let complaints = self.complaints();
            anyhow::ensure!(
                spent < limit,
                "after {limit:?}, {acks} of {enough} records are acknowledged; {} calls failed: {}",
                complaints.len(),
                complaints.last().map_or("no error", |last| &last.failure.why)
            );
            let begun = Instant::now();
            tokio::time::sleep(Duration::from_millis(10)).await;
            spent += unstalled(begun, limit);
        }
        Ok(())
    }

    /// Waits for the calls under way and begins no other. Gives every error that a client saw.
    pub async fn stop(&mut self) -> anyhow::Result<Vec<Complaint>> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.complaints())
    }
}

struct Producer {
    name: String,
    client: Box<dyn PutClient>,
    stream: String,
    rng: SmallRng,
    pace: Pace,
    padding: usize,
    history: Shared,
    acks: Arc<AtomicUsize>,
    complaints: Arc<Mutex<Vec<Complaint>>>,
    calls: Calls,
    /// The keys that the last call could not write. As an application would, the next call writes
    /// these again.
    failed_keys: Vec<String>,
    made: usize,
}

impl Producer {
    async fn run(mut self, stop: Arc<AtomicBool>) -> anyhow::Result<()> {
        while !stop.load(Ordering::Relaxed) {
            self.one_call().await?;
        }
        Ok(())
    }

    async fn one_call(&mut self) -> anyhow::Result<()> {
        let one = self.rng.random_bool(0.5);
        let count = if one { 1 } else { self.rng.random_range(1..=self.pace.batch_max) };
        let count = if self.failed_keys.is_empty() { count } else { self.failed_keys.len() };
        let records = (0..count).map(|_| self.make()).collect();
        let failed = self.put(records).await?;
        if self.pace.again && !failed.is_empty() && self.rng.random_bool(0.5) {
            self.put(failed).await?;
        }
        Ok(())
    }

    /// Puts these with one call, and gives those that failed.
    async fn put(&mut self, records: Vec<(RecordId, Put)>) -> anyhow::Result<Vec<(RecordId, Put)>> {
        let (ids, puts): (Vec<RecordId>, Vec<Put>) = records.into_iter().unzip();
        with(&self.history, |history| ids.iter().for_each(|id| history.push_sent(&self.name, *id)));
        let begun = Instant::now();
        let outcomes = self.client.put(&self.stream, &puts).await?;
        anyhow::ensure!(outcomes.len() == ids.len(), "{} outcomes", outcomes.len());
        let failed = self.note(&ids, &outcomes);
        let ended_ms = with(&self.history, |history| history.age().as_millis() as u64);
        let span = ended_ms.saturating_sub(begun.elapsed().as_millis() as u64)..ended_ms;
        let call = (span, failed.as_ref().map(|failure| failure.why.clone()));
        self.calls.lock().entry(self.name.clone()).or_default().push(call);
        let unwritten = puts.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_err());
        self.failed_keys = unwritten.map(|(put, _)| put.key.clone()).collect();
        if let Some(failure) = failed {
            let producer = self.name.clone();
            let ended = Instant::now();
            self.complaints.lock().push(Complaint { producer, begun, ended, failure });
        }
        let nothing = outcomes.iter().all(Result::is_err);
        tokio::time::sleep(if nothing { FAILURE_PAUSE } else { self.pace.pause }).await;
        let records = ids.into_iter().zip(puts).zip(outcomes);
        Ok(records.filter(|(_, outcome)| outcome.is_err()).map(|(record, _)| record).collect())
    }

    fn make(&mut self) -> (RecordId, Put) {
        self.made += 1;
        let drawn = format!("{}-k{}", self.name, self.rng.random_range(0..KEYS));
        let key = self.failed_keys.pop().unwrap_or(drawn);
        let padding = self.rng.random_range(0..self.padding);
        let data = format!("{}-{} {}", self.name, self.made, "x".repeat(padding));
        let id = with(&self.history, |history| history.intend(Some(key.clone()), data.clone()));
        (id, Put { key, data: data.into() })
    }

    /// Writes the outcomes down, and gives the first failure.
    fn note(&self, ids: &[RecordId], outcomes: &[Outcome]) -> Option<Failure> {
        let mut first = None;
        with(&self.history, |history| {
            for (id, outcome) in ids.iter().zip(outcomes) {
                let event = match outcome {
                    Ok(position) => {
                        self.acks.fetch_add(1, Ordering::Relaxed);
                        Event::Acked(*id, position.clone())
                    }
                    Err(failure) => {
                        first.get_or_insert_with(|| failure.clone());
                        if failure.nothing_stored {
                            Event::Refused(*id)
                        } else {
                            Event::Unknown(*id)
                        }
                    }
                };
                history
                    .push_outcome(event, outcome.as_ref().err().map(|failure| failure.why.clone()));
            }
        });
        first
    }
}
