//! Producers that put records, each through a client of its own, and note every call in one
//! history.
//!
//! Invariant: a producer has keys of its own and one call under way at a time; a call is in the
//! history before it is sent. Must not judge.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tristream_checker::history::{Event, History, Intent, Name, RecordId, Shared, with};

use super::call_log::CallLog;
pub use super::call_log::Complaint;
pub use super::schedule::Pace;
use super::schedule::{Schedule, Style};
use super::{Outcome, Put, PutClient};
use crate::cluster::unstalled;

/// After a call of which no record was acked.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);
/// Between two looks at whether the readers have caught up.
const HOLD_PAUSE: Duration = Duration::from_millis(5);

/// Producers at work.
pub struct Producers {
    common: Arc<Common>,
    tasks: JoinSet<anyhow::Result<()>>,
}

/// What the producers of a run share.
pub(crate) struct Common {
    stream: String,
    history: Shared,
    must_stop: AtomicBool,
    /// Whether a shaped load has given way to the default one.
    is_eased: AtomicBool,
    acks: AtomicUsize,
    pub(crate) log: Mutex<CallLog>,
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
        Producers::start_in(Style::at(pace), clients, stream, seed, history)
    }

    pub(crate) fn start_in(
        style: Style,
        clients: Vec<(String, Box<dyn PutClient>)>,
        stream: &str,
        seed: u64,
        history: &Shared,
    ) -> Producers {
        let common = Arc::new(Common {
            stream: stream.to_owned(),
            history: history.clone(),
            must_stop: AtomicBool::new(false),
            is_eased: AtomicBool::new(false),
            acks: AtomicUsize::new(0),
            log: Mutex::new(CallLog::new(clients.iter().map(|(name, _)| name))),
        });

        let mut tasks = JoinSet::new();
        let count = clients.len();
        for (number, (name, client)) in clients.into_iter().enumerate() {
            let producer = Producer {
                keys: (0..style.keys).map(|key| format!("{name}-k{key}")).collect(),
                name,
                client,
                rng: SmallRng::seed_from_u64(seed.wrapping_add(number as u64)),
                style,
                schedule: Schedule::of(&style, number, count),
                common: common.clone(),
                failed_keys: Vec::new(),
                made: 0,
            };
            tasks.spawn(producer.run());
        }
        Producers { common, tasks }
    }

    /// How many producers are running.
    pub(super) fn count(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn common(&self) -> &Arc<Common> {
        &self.common
    }

    /// How many records have been acked so far.
    pub fn acks(&self) -> usize {
        self.common.acks.load(Ordering::Relaxed)
    }

    /// Every error that a client saw so far, in the order in which they ended.
    pub fn complaints(&self) -> Vec<Complaint> {
        self.common.log.lock().complaints.clone()
    }

    /// From now on the calls are small and follow the pace, so that every reader can catch up.
    pub(crate) fn ease(&self) {
        self.common.is_eased.store(true, Ordering::Relaxed);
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
            sleep(Duration::from_millis(10)).await;
            spent += unstalled(begun, limit);
        }
        Ok(())
    }

    /// Waits for the calls under way and begins no other. Gives every error that a client saw.
    pub async fn stop(&mut self) -> anyhow::Result<Vec<Complaint>> {
        self.common.must_stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.complaints())
    }
}

struct Producer {
    name: String,
    client: Box<dyn PutClient>,
    keys: Vec<String>,
    rng: SmallRng,
    style: Style,
    schedule: Option<Schedule>,
    common: Arc<Common>,
    /// The keys that the last call could not write. As an application would, the next call writes
    /// these again.
    failed_keys: Vec<String>,
    made: usize,
}

/// The records of a call.
#[derive(Default)]
struct Call {
    puts: Vec<Put>,
    /// Their numbers in the history, which unlike their ids outlast a round.
    numbers: Vec<u64>,
}

impl Producer {
    async fn run(mut self) -> anyhow::Result<()> {
        while !self.common.must_stop.load(Ordering::Relaxed) {
            if self.common.is_eased.load(Ordering::Relaxed) {
                self.style = Style { shape: None, has_rounds: false, ..self.style };
                self.schedule = None;
            }

            let planned = self.schedule.map(|schedule| schedule.next_start());
            if let Some(planned) = planned {
                sleep_until(planned).await;
            }
            let late_ms = planned.map_or(0, |planned| planned.elapsed().as_millis() as u64);
            self.common.log.lock().note_lateness(&self.name, late_ms);

            if with(&self.common.history, |history| self.style.must_wait(history)) {
                sleep(HOLD_PAUSE).await;
            } else {
                self.one_call(late_ms).await?;
            }
        }
        Ok(())
    }

    async fn one_call(&mut self, late_ms: u64) -> anyhow::Result<()> {
        let count = self.style.draw_count(&mut self.rng);
        let count = if self.failed_keys.is_empty() { count } else { self.failed_keys.len() };
        let puts = Vec::from_iter((0..count).map(|_| self.make()));
        let numbers = with(&self.common.history, |history| self.intend(&puts, late_ms, history));

        let failed = self.put(Call { puts, numbers }).await?;
        if self.style.pace.again && !failed.puts.is_empty() && self.rng.random_bool(0.5) {
            self.put(failed).await?;
        }
        Ok(())
    }

    fn make(&mut self) -> Put {
        self.made += 1;
        let drawn = self.rng.random_range(0..self.style.keys) as usize;
        let key = self.failed_keys.pop().unwrap_or_else(|| self.keys[drawn].clone());

        let mut data = format!("{}-{} ", self.name, self.made).into_bytes();
        data.resize(self.style.draw_length(data.len(), &mut self.rng), b'x');
        Put { key, data: data.into() }
    }

    /// Adds the records to the history, and returns their numbers.
    fn intend(&self, puts: &[Put], late_ms: u64, history: &mut History) -> Vec<u64> {
        let sender = Name::of(&self.name);
        let intend = |Put { key, data }: &Put| {
            let id = history.intend_by(sender, Intent { key: Some(key), hash: None, data });
            history.note_lateness(id, late_ms.try_into().unwrap_or(u32::MAX));
            history[id].number
        };
        puts.iter().map(intend).collect()
    }

    /// Puts these with one call, and gives those that failed.
    async fn put(&mut self, Call { puts, numbers }: Call) -> anyhow::Result<Call> {
        let Common { stream, history, acks, log, .. } = &*self.common;
        let begun_ms = with(history, |history| {
            history.push_sent(&self.name, &ids(&numbers, history)?);
            anyhow::Ok(history.age_ms())
        })?;

        let begun = Instant::now();
        let outcomes = self.client.put(stream, &puts).await?;
        anyhow::ensure!(outcomes.len() == puts.len(), "{} outcomes", outcomes.len());
        let is_ordered = self.client.was_ordered();
        let ended_ms = with(history, |history| note(&numbers, &outcomes, is_ordered, history))?;

        let acked = outcomes.iter().flatten().count();
        acks.fetch_add(acked, Ordering::Relaxed);
        if let Some(schedule) = &mut self.schedule {
            schedule.advance(acked);
        }

        // A full queue may refuse a part of a large call. If a shard is down, the next call, which
        // has only the failed keys, shows that.
        let is_served = acked == puts.len() || acked > 0 && self.style.shape.is_some();
        let failure = outcomes.iter().find_map(|outcome| outcome.as_ref().err()).cloned();
        let complaint = failure.map(|failure| Complaint {
            producer: self.name.clone(),
            begun,
            ended: Instant::now(),
            failure,
        });
        log.lock().note(&self.name, begun_ms..ended_ms, is_served, complaint);

        let mut failed = Call::default();
        for ((put, number), _) in
            puts.into_iter().zip(numbers).zip(&outcomes).filter(|it| it.1.is_err())
        {
            failed.puts.push(put);
            failed.numbers.push(number);
        }
        self.failed_keys = failed.puts.iter().map(|put| put.key.clone()).collect();

        if acked == 0 {
            sleep(FAILURE_PAUSE).await;
        } else if self.style.shape.is_none() {
            sleep(self.style.pace.pause).await;
        }
        Ok(failed)
    }
}

fn ids(numbers: &[u64], history: &History) -> anyhow::Result<Vec<RecordId>> {
    let ids = numbers.iter().map(|number| history.numbered(*number));
    ids.collect::<Option<_>>().context("a round has forgotten a record whose call is open")
}

/// Writes the outcomes of a call down, and returns the time.
fn note(
    numbers: &[u64],
    outcomes: &[Outcome],
    is_ordered: bool,
    history: &mut History,
) -> anyhow::Result<u64> {
    let ids = ids(numbers, history)?;
    if is_ordered {
        let acked = ids.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_ok());
        history.note_order_in_call(acked.map(|(id, _)| *id));
    }

    let events = ids.into_iter().zip(outcomes).map(|(id, outcome)| match outcome {
        Ok(position) => (Event::Acked(id, *position), ""),
        Err(failure) if failure.nothing_stored => (Event::Refused(id), failure.why.as_str()),
        Err(failure) => (Event::Unknown(id), failure.why.as_str()),
    });
    history.push_outcomes(events);
    Ok(history.age_ms())
}
