//! What the simulated clients share with each other and with the run: the phase and the history.
//!
//! Invariant: an attempt is in the history before it is sent. Must not know how clients send it.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::SmallRng;
pub(super) use tristream_chaos::workloads::Phase;
use tristream_chaos::workloads::Testbed;
use tristream_checker::history::{
    Event, History, Hope, Position, RecordId, SequenceNumber, ShardSeen, Source, Tip,
};
use tristream_client::domain::{HashKey, ShardId, StreamName};
use tristream_client::recording::Note;
use tristream_state::metadata::View;

use super::blocks::Copy;
use super::encryption::Secrecy;
use super::names::{first_in, node_of};
use super::recoverer::Call;
use super::reshards::Requests;

/// The name of the main stream.
pub(super) const STREAM: &str = "orders";
/// Keys of a producer.
const KEYS: u32 = 4;
/// The end of the keys whose records have an explicit hash key.
const EXPLICIT: &str = "-k1";
/// Data of a record, in bytes: mostly small, sometimes large, so that segments fill.
const SMALL_BYTES_MAX: usize = 300;
const LARGE_BYTES_MAX: usize = 60_000;

/// The explicit hash key of a key's records; none for all but one key of each producer.
pub(super) fn explicit_hash(key: &str) -> Option<HashKey> {
    key.ends_with(EXPLICIT).then(|| HashKey::of(&format!("elsewhere-{key}")))
}

/// How an attempt ended, and why if it failed.
#[derive(Clone)]
pub(super) enum Outcome {
    Acked(Position),
    /// Nothing was stored.
    Refused(String),
    Unknown(String),
}

/// What clients share with each other and with the run.
pub(super) struct Board {
    pub(super) stream: StreamName,
    /// Shards at the beginning.
    pub(super) shard_count: u32,
    /// Whether only the script reshards while faults come.
    pub(super) has_scripted_shards: bool,
    pub(super) has_archive: OnceLock<()>,
    /// The first violation of `first_attempts_are_calls`.
    pub(super) merged_calls: OnceLock<String>,
    /// The first violation of `late_attempts_do_nothing`.
    pub(super) late_change: OnceLock<String>,
    /// How much of a backlog has yet to be put.
    pub(super) backlog_kbytes: AtomicU64,
    state: Mutex<State>,
    secrecy: Mutex<Secrecy>,
    recovery: Mutex<Call>,
    reshards: Mutex<Requests>,
}

struct State {
    phase: Phase,
    history: History,
    /// A reshard completed in the calm, and every shard that was open then took a put.
    calm_probe: bool,
    probes: u64,
    /// Lists of shards that clients got.
    maps: u32,
    /// A stream was created and deleted, all in the calm.
    calm_cycle: bool,
    counts: BTreeMap<String, u64>,
    /// What the auditor waits for.
    waits_for: String,
    clocks_were_set: bool,
    operator_waits_for: String,
    resharder_waits_for: &'static str,
    /// What the clients of tables must still achieve before the run ends, by client.
    owed: BTreeMap<&'static str, String>,
    /// The newest view of a run with added nodes.
    view: Arc<View>,
    removals: Vec<(&'static str, bool)>,
}

impl Board {
    pub(super) fn new(
        seed: u64,
        retention_seconds: Option<u64>,
        shards: Option<NonZeroU32>,
    ) -> anyhow::Result<Arc<Board>> {
        let kept = retention_seconds.map(Duration::from_secs);
        let state = State {
            phase: Phase::Forming,
            history: kept.map_or_else(History::new, History::expiring),
            calm_probe: false,
            probes: 0,
            maps: 0,
            calm_cycle: false,
            counts: BTreeMap::new(),
            waits_for: "nothing yet".to_owned(),
            clocks_were_set: false,
            operator_waits_for: "nothing yet".to_owned(),
            resharder_waits_for: "nothing yet",
            owed: BTreeMap::new(),
            view: Arc::default(),
            removals: Vec::new(),
        };
        let shard_count = shards.map_or(1 + (seed % 4) as u32, NonZeroU32::get);
        let stream = STREAM.parse()?;
        Ok(Arc::new(Board {
            stream,
            shard_count,
            has_scripted_shards: shards.is_some(),
            has_archive: OnceLock::new(),
            merged_calls: OnceLock::new(),
            late_change: OnceLock::new(),
            backlog_kbytes: AtomicU64::new(0),
            state: Mutex::new(state),
            secrecy: Mutex::default(),
            recovery: Mutex::default(),
            reshards: Mutex::default(),
        }))
    }

    pub(super) fn secrecy(&self) -> MutexGuard<'_, Secrecy> {
        self.secrecy.lock()
    }

    pub(super) fn recovery(&self) -> MutexGuard<'_, Call> {
        self.recovery.lock()
    }

    pub(super) fn reshards(&self) -> MutexGuard<'_, Requests> {
        self.reshards.lock()
    }

    /// Sets the newest view, and the [`Board::removals`].
    pub(super) fn steer(&self, view: Arc<View>, removals: Vec<(&'static str, bool)>) {
        let mut state = self.state.lock();
        state.view = view;
        state.removals = removals;
    }

    /// The nodes that the operator is to remove now, each with whether to cancel that instead.
    pub(super) fn removals(&self) -> Vec<(&'static str, bool)> {
        self.state.lock().removals.clone()
    }

    /// The node that holds a shard of the main stream in a zone.
    pub(super) fn holder(&self, shard: ShardId, zone: usize) -> usize {
        let view = self.state.lock().view.clone();
        let shard = view.stream(&self.stream).and_then(|stream| stream.map.get(shard));
        let replicas = shard.into_iter().flat_map(|shard| &shard.replicas);
        let holder = replicas.filter_map(|id| node_of(&view, *id)).find(|node| node % 3 == zone);
        holder.unwrap_or_else(|| first_in(zone))
    }

    /// Whether records expire.
    pub(super) fn expires(&self) -> bool {
        self.state.lock().history.expires()
    }

    /// How long records may be kept only, from now on: [`History::keeps`].
    pub(super) fn keeps(&self, hours: u32) {
        self.state.lock().history.keeps(hours);
    }

    /// The true time from now on: [`History::time_is`].
    pub(super) fn time_is(&self, (from, to): (u64, u64)) {
        self.state.lock().history.time_is(from, to);
    }

    /// The clocks of all nodes are set: iterators may expire early.
    pub(super) fn clocks_are_set(&self) {
        self.state.lock().clocks_were_set = true;
    }

    /// Whether iterators may have expired early. That they live for minutes is else more than a run
    /// takes.
    pub(super) fn clocks_were_set(&self) -> bool {
        self.state.lock().clocks_were_set
    }

    pub(super) fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    pub(super) fn enter(&self, phase: Phase) {
        tracing::info!(?phase, "phase");
        self.state.lock().phase = phase;
    }

    /// What the cluster has not yet done since the calm began.
    pub(super) fn unhealed(&self) -> Option<String> {
        let state = self.state.lock();
        if !state.calm_probe {
            return Some(format!("the resharder waits for {}", state.resharder_waits_for));
        }
        let waits = || format!("the operator waits for {}", state.operator_waits_for);
        (!state.calm_cycle).then(waits)
    }

    /// Notes what a client of the tables must achieve before the run ends.
    pub(super) fn owe(&self, client: &'static str, what: String) {
        self.state.lock().owed.insert(client, what);
    }

    /// Notes that it has.
    pub(super) fn settle(&self, client: &'static str) {
        self.state.lock().owed.remove(client);
    }

    /// One thing that a client of the tables has yet to achieve.
    pub(super) fn owed(&self) -> Option<String> {
        self.state.lock().owed.values().next().cloned()
    }

    pub(super) fn owed_by(&self, client: &str) -> Option<String> {
        self.state.lock().owed.get(client).cloned()
    }

    pub(super) fn cycled_in_calm(&self) {
        self.state.lock().calm_cycle = true;
    }

    pub(super) fn probed_in_calm(&self) {
        self.state.lock().calm_probe = true;
    }

    pub(super) fn resharder_waits_for(&self, what: &'static str) {
        tracing::info!(what, "the resharder waits");
        self.state.lock().resharder_waits_for = what;
    }

    /// Makes a record, and notes that an attempt to put it begins.
    pub(super) fn send_probe(&self, key: &str) -> (RecordId, Bytes) {
        let mut state = self.state.lock();
        state.probes += 1;
        let data = Bytes::from(format!("probe-{}", state.probes));
        let id = state.history.intend(Some(key.to_owned()), data.clone());
        state.history.push_sent("probe", &[id]);
        (id, data)
    }

    /// Notes that the call that puts these is sent again.
    pub(super) fn send_again(&self, batch: &[(RecordId, String, Bytes)]) {
        let mut state = self.state.lock();
        batch.iter().for_each(|(id, ..)| state.history.push(Event::SentAgain(*id)));
    }

    pub(super) fn operator_waits_for(&self, what: String) {
        tracing::info!(what, "the operator waits");
        self.state.lock().operator_waits_for = what;
    }

    pub(super) fn waits_for(&self) -> String {
        self.state.lock().waits_for.clone()
    }

    pub(super) fn wait_for(&self, what: String) {
        self.state.lock().waits_for = what;
    }

    /// The newest record acked on a shard, apart from those that a recovery has lost.
    pub(super) fn newest_ack(&self, shard: &str) -> Option<SequenceNumber> {
        let state = self.state.lock();
        let of_shard = state.history.acks().filter(|(_, at)| at.shard.as_str() == shard);
        let kept = of_shard.filter(|(id, at)| !state.history.is_lost(*id, at));
        kept.map(|(_, at)| at.number).max()
    }

    /// Makes records under keys that only `producer` uses, and notes that an attempt to put them
    /// begins.
    pub(super) fn send_batch(
        &self,
        producer: &str,
        made: &mut u64,
        random: &mut SmallRng,
        count_max: usize,
    ) -> Vec<(RecordId, String, Bytes)> {
        let one = count_max == 1 || random.random_bool(0.4);
        let count = if one { 1 } else { random.random_range(2..=count_max) };
        let mut state = self.state.lock();
        let record = |_| {
            *made += 1;
            let key = format!("{producer}-k{}", random.random_range(0..KEYS));
            let most = if random.random_bool(0.05) { LARGE_BYTES_MAX } else { SMALL_BYTES_MAX };
            let padding = "x".repeat(random.random_range(0..most));
            let data = Bytes::from(format!("{producer}-{made} {padding}"));
            let hash = explicit_hash(&key);
            let id = state.history.intend_at(Some(key.clone()), hash, data.clone());
            state.history.push_sent(producer, &[id]);
            (id, key, data)
        };
        (0..count).map(record).collect()
    }

    /// Notes how the attempts of one put ended.
    pub(super) fn note_put(
        &self,
        batch: Vec<(RecordId, String, Bytes)>,
        outcomes: impl IntoIterator<Item = Outcome>,
    ) {
        let mut acked = false;
        for ((id, ..), outcome) in batch.into_iter().zip(outcomes) {
            acked |= matches!(outcome, Outcome::Acked(_));
            self.note(id, outcome);
        }
        self.count("acked_puts", u64::from(acked));
    }

    /// Notes how an attempt ended.
    pub(super) fn note(&self, id: RecordId, outcome: Outcome) {
        let (event, why, what) = match outcome {
            Outcome::Acked(position) => {
                (Event::Acked(id, position), String::new(), "acked_records")
            }
            Outcome::Refused(why) => (Event::Refused(id), why, "refused_records"),
            Outcome::Unknown(why) => (Event::Unknown(id), why, "unknown_records"),
        };
        self.state.lock().history.push_outcomes([(event, why.as_str())]);
        self.count(what, 1);
    }

    pub(super) fn with_history<T>(&self, look: impl FnOnce(&History) -> T) -> T {
        look(&self.state.lock().history)
    }

    pub(super) fn change_history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.state.lock().history)
    }

    /// Notes what happens around the clients, for the recording.
    pub(super) fn aside(&self, note: Note) {
        self.state.lock().history.note(note);
    }

    pub(super) fn counts(&self) -> BTreeMap<String, u64> {
        self.state.lock().counts.clone()
    }

    /// Counts an event for the coverage of the run.
    pub(super) fn count(&self, what: &str, times: u64) {
        *self.state.lock().counts.entry(what.to_owned()).or_default() += times;
    }

    pub(super) fn push(&self, event: Event) {
        self.state.lock().history.push(event);
    }

    /// Notes a list of shards. The node that gave it may lag, so no two lists have an order.
    pub(super) fn note_map(&self, map: Vec<ShardSeen>) {
        let mut state = self.state.lock();
        state.maps += 1;
        let source = Source(state.maps);
        state.history.push_seen(source, Event::Map(map));
    }

    pub(super) fn note_tip(&self, tip: Tip) {
        self.state.lock().history.note_tip(tip);
    }

    /// A node's disk has synced a record, at this place of its shard's log.
    pub(super) fn note_copy(&self, zone: &'static str, copy: &Copy) {
        let mut state = self.state.lock();
        if let Some(id) = state.history.find(&copy.data) {
            state.history.note_copy(zone, id, copy.at);
            state.history.note_copy_second(zone, id, copy.at, copy.second);
            self.secrecy().note(zone, id, copy);
        }
    }

    pub(super) fn note_hope(&self, hope: Hope) {
        self.state.lock().history.note_hope(hope);
    }

    pub(super) async fn reached(&self, phase: Phase) {
        Testbed::reached(self, phase).await;
    }
}
