//! Streams in memory, for tests of the operations and of the HTTP server: no cluster, a clock set
//! by hand, and failures on demand.

mod backends;
mod pushed;
mod reshards;
mod status;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::watch;
use tristream_base::clock::Clock;
use tristream_base::entropy::OsEntropy;
use tristream_base::metrics::traffic::Traffic;
use tristream_proto::domain::{
    GroupId, HashKey, HashKeyRange, Incarnation, MapVersion, Origin, ReadFrom, Record,
    RecordPosition, SequenceNumber, Shard, ShardId, ShardMap, StoredRecord, StreamName, Timestamp,
    TokenKey,
};
use tristream_proto::wire;
use tristream_router::{self as router, Error, Fresh, Held, Holds, Portion};
use tristream_services::stream_admin::NewStream;
use tristream_state::metadata::{
    self, Change, Command, Settings, Stream, StreamMode, StreamStatus, View,
};
use tristream_state::shard::Page;

use self::reshards::{begin, finish_all, shards};
use super::{Api, Streams};

/// A clock that stands still until it is moved.
pub(crate) struct HandClock(AtomicU64);

impl HandClock {
    pub(crate) fn pass(&self, time: Duration) {
        self.0.fetch_add(time.as_millis() as u64, Ordering::SeqCst);
    }

    pub(crate) fn set_back(&self, time: Duration) {
        self.0.fetch_sub(time.as_millis() as u64, Ordering::SeqCst);
    }
}

impl Clock for HandClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::SeqCst))
    }
}

/// The streams, and the failures that tests ask for.
pub(crate) struct Fake {
    pub(crate) clock: Arc<HandClock>,
    state: Arc<Mutex<State>>,
    waiting: AtomicU64,
    /// Puts wait for a permit once this is set up.
    gate: Mutex<Option<Arc<tokio::sync::Semaphore>>>,
    /// The view after each change, of records too.
    views: watch::Sender<Arc<View>>,
    holds: Holds,
    traffic: Traffic,
}

#[derive(Default)]
struct State {
    view: View,
    /// What the node knows, if it lags behind the metadata group.
    lagging: Option<View>,
    /// It reaches no quorum.
    cut_off: bool,
    records: HashMap<GroupId, Vec<StoredRecord>>,
    entries: u64,
    /// Of all records that were put, stored or not.
    origins: Vec<Option<Origin>>,
    /// The numbers of the stored records, by origin.
    numbers: BTreeMap<Origin, SequenceNumber>,
    put_faults: HashMap<ShardId, Error>,
    read_fault: Option<Error>,
    /// Groups that take no more records.
    sealed: HashSet<GroupId>,
    /// Changes of shards and modes that were asked for.
    changes: Vec<String>,
    /// How changes fail, if they do.
    change_fault: Option<Error>,
    stale: bool,
    panics: bool,
}

impl Fake {
    pub(crate) fn new() -> Arc<Fake> {
        let clock = Arc::new(HandClock(AtomicU64::new(1_790_000_000_250)));
        Arc::new(Fake {
            clock,
            state: Arc::default(),
            waiting: AtomicU64::new(0),
            gate: Mutex::default(),
            views: watch::Sender::default(),
            holds: Holds::default(),
            traffic: Traffic::default(),
        })
    }

    /// Operations on the fake.
    pub(crate) fn api(self: &Arc<Fake>) -> Arc<Api> {
        Arc::new(Api {
            streams: self.clone(),
            tables: self.clone(),
            queues: self.clone(),
            cloud_watch: self.clone(),
            clock: self.clock.clone(),
            entropy: Arc::new(OsEntropy),
            account: "000000000000".to_owned(),
            region: "us-east-1".to_owned(),
            is_home: true,
            token_key: TokenKey::derived_from("otter"),
            aws_quirks: false,
            iterator_life: Duration::from_secs(300),
            put_deadline: Duration::from_secs(5),
            deduplicate: true,
            calls: Arc::default(),
            consumer_bytes_per_second: None,
        })
    }

    pub(crate) fn set_status(&self, name: &str, status: StreamStatus) {
        self.state.lock().change(name, |stream| stream.status = status);
        self.tell();
    }

    /// Wakes subscriptions.
    fn tell(&self) {
        let view = self.view();
        self.views.send_replace(Arc::new(view));
    }

    pub(crate) fn set_mode(&self, name: &str, mode: StreamMode) {
        self.state.lock().change(name, |stream| stream.mode = mode);
    }

    /// From now on changes of shards and modes are refused.
    pub(crate) fn fail_changes(&self, error: Error) {
        self.state.lock().change_fault = Some(error);
    }

    /// What changes of shards and modes were asked for since the last call.
    pub(crate) fn changes(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().changes)
    }

    /// Seals the parents of all reshards under way.
    pub(crate) fn seal_parents(&self, name: &str) {
        let stream = self.stream_now(name);
        let parents = stream.reshards.iter().flat_map(|reshard| &reshard.parents);
        let groups = parents.filter_map(|parent| stream.map.get(*parent)).map(|shard| shard.group);
        self.state.lock().sealed.extend(groups);
    }

    /// Ends all reshards under way: the children take over from now on.
    pub(crate) fn publish(&self, name: &str) {
        self.seal_parents(name);
        let second = self.clock.now().seconds() + 1;
        self.state.lock().change(name, |stream| finish_all(stream, second));
        self.tell();
    }

    /// Drops closed shards.
    pub(crate) fn expire(&self, name: &str, shards: &[u32]) {
        let gone = |id: ShardId| shards.contains(&id.index());
        self.state.lock().change(name, |stream| {
            let left = stream.map.shards().iter().filter(|shard| !gone(shard.id)).cloned();
            stream.map = ShardMap::new(stream.map.version(), left.collect()).unwrap();
        });
    }

    pub(crate) fn forget(&self, name: &str) {
        self.state.lock().view.streams.remove(&name.parse::<StreamName>().unwrap());
    }

    /// From now on puts to the shard of this index fail.
    pub(crate) fn fail_puts(&self, shard: u32, error: Error) {
        self.state.lock().put_faults.insert(ShardId::from(shard), error);
    }

    pub(crate) fn fail_reads(&self, error: Error) {
        self.state.lock().read_fault = Some(error);
    }

    /// All that is known now.
    pub(crate) fn view(&self) -> View {
        self.state.lock().view.clone()
    }

    /// From now on the node reaches no quorum.
    pub(crate) fn cut_off(&self) {
        self.state.lock().cut_off = true;
    }

    /// From now on the node knows this view only, until it asks a quorum.
    pub(crate) fn lag_at(&self, view: View) {
        self.state.lock().lagging = Some(view);
    }

    /// From now on a put waits until it is given a permit.
    pub(crate) fn hold_puts(&self) -> Arc<tokio::sync::Semaphore> {
        let gate = Arc::new(tokio::sync::Semaphore::new(0));
        *self.gate.lock() = Some(gate.clone());
        gate
    }

    /// Puts that came to the gate.
    pub(crate) fn waiting_puts(&self) -> u64 {
        self.waiting.load(Ordering::SeqCst)
    }

    pub(crate) fn read_stale(&self) {
        self.state.lock().stale = true;
    }

    /// From now on every view panics.
    pub(crate) fn panic(&self) {
        self.state.lock().panics = true;
    }

    pub(crate) fn stored(&self) -> usize {
        self.state.lock().records.values().map(Vec::len).sum()
    }

    /// The origins of the records that were put since the last call of this.
    pub(crate) fn take_origins(&self) -> Vec<Option<Origin>> {
        std::mem::take(&mut self.state.lock().origins)
    }

    pub(crate) fn stream_now(&self, name: &str) -> Arc<Stream> {
        self.state.lock().view.streams[&name.parse::<StreamName>().unwrap()].clone()
    }
}

impl State {
    fn change(&mut self, name: &str, change: impl FnOnce(&mut Stream)) {
        let name: StreamName = name.parse().unwrap();
        let mut stream = self.view.streams[&name].as_ref().clone();
        change(&mut stream);
        self.view.streams.insert(name, Arc::new(stream));
    }

    /// Notes a change, and fails if a test asked for that.
    fn note(&mut self, what: String) -> Result<(), Error> {
        self.changes.push(what);
        self.change_fault.clone().map_or(Ok(()), Err)
    }

    fn reshard(&mut self, name: &str, parents: &[ShardId], ranges: &[HashKeyRange]) {
        let group = self.view.next_group + 1;
        self.view.next_group += ranges.len() as u64;
        self.change(name, |stream| begin(stream, parents, ranges, group));
    }

    /// Has the metadata floor carry out a command.
    fn apply(&mut self, command: &Command, name: &StreamName) -> Result<(), Error> {
        let (after, outcome) = metadata::apply(&self.view, command);
        if let Some(after) = after {
            self.view = after;
        }
        router::judge(outcome, name.clone())
    }

    fn create(&mut self, new: NewStream, now: Timestamp) -> Result<(), Error> {
        let streams = self.view.streams.values();
        let open: usize = streams.map(|stream| stream.map.open().count()).sum();
        if self.view.stream(&new.name).is_some() {
            return Err(Error::AlreadyExists(new.name));
        }
        if open + new.shard_count as usize > View::default().shards_max() {
            return Err(Error::ShardLimit { open, limit: View::default().shards_max() });
        }
        let shards = shards(self.view.next_group + 1, new.shard_count, now.seconds());
        self.view.next_group += u64::from(new.shard_count);
        self.view.next_incarnation += 1;
        let stream = Stream {
            name: new.name.clone(),
            incarnation: Incarnation(self.view.next_incarnation),
            status: StreamStatus::Creating,
            mode: new.mode,
            created: now,
            retention_hours: 24,
            record_bytes_max: new.record_bytes_max,
            tags: new.tags,
            map: ShardMap::new(MapVersion(1), shards).unwrap(),
            reshards: vec![],
            goal: None,
            next_shard: new.shard_count,
            rescaled: vec![],
            mode_changed: vec![],
            settings: new.settings,
        };
        self.view.streams.insert(new.name, Arc::new(stream));
        Ok(())
    }

    fn put(&mut self, shard: &Shard, record: Record, now: Timestamp) -> SequenceNumber {
        let log = self.records.entry(shard.group).or_default();
        let first = RecordPosition { index: self.entries, position: 0 };
        // Records of one call are neighbours within their shard.
        let last = log.last().map(|record| record.sequence_number.position());
        let place = last.filter(|last| last.index == first.index).map_or(first, |at| at.next());
        let sequence_number = SequenceNumber {
            creation_second: shard.creation_second,
            shard: shard.id,
            counter: place.counter(),
            record_second: now.seconds(),
        };
        let Record { partition_key, data, origin, .. } = record;
        self.numbers.extend(origin.map(|origin| (origin.unmarked(), sequence_number)));
        log.push(StoredRecord { sequence_number, arrival: now, partition_key, data });
        sequence_number
    }

    fn read(&self, shard: &Shard, from: RecordPosition, count_max: usize) -> Page {
        let none = Vec::new();
        let log = self.records.get(&shard.group).unwrap_or(&none);
        let rest = log.iter().filter(|record| record.sequence_number.position() >= from);
        let all: usize = rest.clone().count();
        let records: Vec<_> = rest.take(count_max).cloned().collect();

        // The fake stores no ciphertext, so a stream's key applies to all of its records.
        let mut streams = self.view.streams.values();
        let stream = streams.find(|it| it.map.shards().iter().any(|own| own.group == shard.group));
        let is_encrypted = stream.is_some_and(|it| it.settings.encryption_key.is_some());

        Page {
            next: records.last().map_or(from, |last| last.sequence_number.position().next()),
            at_tip: records.len() == all,
            at_end: records.len() == all && self.sealed.contains(&shard.group),
            newest_arrival: log.last().map(|newest| newest.arrival),
            encrypted: vec![is_encrypted; records.len()],
            records,
        }
    }

    fn seek(&self, shard: &Shard, from: ReadFrom) -> RecordPosition {
        let none = Vec::new();
        let log = self.records.get(&shard.group).unwrap_or(&none);
        let tip = log
            .last()
            .map_or(RecordPosition::default(), |newest| newest.sequence_number.position().next());
        match from {
            ReadFrom::TrimHorizon => RecordPosition::default(),
            ReadFrom::At(position) => position,
            ReadFrom::Latest => tip,
            ReadFrom::Time(time) => log
                .iter()
                .find(|record| record.arrival >= time)
                .map_or(tip, |record| record.sequence_number.position()),
        }
    }
}

fn soon<'a, T: Send + 'a>(value: T) -> BoxFuture<'a, T> {
    Box::pin(std::future::ready(value))
}

impl Streams for Fake {
    fn is_starting(&self) -> bool {
        false
    }

    fn with_round_trips(&self, time: Duration) -> Duration {
        time
    }

    fn for_attempt(self: Arc<Self>, _: metadata::Attempt) -> Arc<dyn Streams> {
        self
    }

    fn end_attempts(&self, _: metadata::Attempt, _: Duration) -> BoxFuture<'_, Result<(), Error>> {
        soon(Ok(()))
    }

    fn fresh_view(&self) -> BoxFuture<'_, Fresh> {
        let state = self.state.lock();
        assert!(!state.panics, "asked to panic");
        let lagging = if state.cut_off { state.lagging.as_ref() } else { None };
        let view = Arc::new(lagging.unwrap_or(&state.view).clone());
        soon(Fresh { view, is_confirmed: !state.cut_off, no_majority: None })
    }

    fn confirmed_view(&self) -> BoxFuture<'_, Result<Arc<View>, Error>> {
        let state = self.state.lock();
        assert!(!state.panics, "asked to panic");
        soon(if state.cut_off {
            Err(Error::Unavailable("no quorum".to_owned()))
        } else {
            Ok(Arc::new(state.view.clone()))
        })
    }

    fn stream<'a>(
        &'a self,
        name: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Arc<Stream>>, Error>> {
        let state = self.state.lock();
        let view = state.lagging.as_ref().unwrap_or(&state.view);
        soon(Ok(view.stream(name).cloned()))
    }

    fn create_stream(&self, stream: NewStream, _: Duration) -> BoxFuture<'_, Result<(), Error>> {
        soon(self.state.lock().create(stream, self.clock.now()))
    }

    fn delete_stream<'a>(
        &'a self,
        stream: &'a Stream,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.set_status(stream.name.as_str(), StreamStatus::Deleting);
        soon(Ok(()))
    }

    fn delete_stream_without_consumers<'a>(
        &'a self,
        stream: &'a Stream,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        if !self.stream_now(stream.name.as_str()).settings.consumers.is_empty() {
            return soon(Err(Error::NotActive(stream.name.clone())));
        }
        self.delete_stream(stream, deadline)
    }

    fn put<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        _: Duration,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        Box::pin(async move {
            self.state.lock().origins.extend(records.iter().map(|record| record.origin));
            let gate = self.gate.lock().clone();
            if let Some(gate) = gate {
                self.waiting.fetch_add(1, Ordering::SeqCst);
                gate.acquire().await.unwrap().forget();
            }
            let mut state = self.state.lock();
            state.entries += 1;
            let mut put = |record: Record| {
                let shard = stream.map.owner(record.hash_key());
                match state.put_faults.get(&shard.id) {
                    Some(error) => Err(error.clone()),
                    None => Ok(state.put(shard, record, self.clock.now())),
                }
            };
            let outcomes = records.into_iter().map(&mut put).collect();
            drop(state);
            self.tell();
            outcomes
        })
    }

    fn put_again<'a>(
        &'a self,
        stream: &'a Stream,
        records: Vec<Record>,
        deadline: Duration,
        throttles_new: bool,
    ) -> BoxFuture<'a, Vec<Result<SequenceNumber, Error>>> {
        if !throttles_new {
            return self.put(stream, records, deadline);
        }
        let state = self.state.lock();
        let recall = |record: &Record| {
            let number = record.origin.and_then(|origin| state.numbers.get(&origin.unmarked()));
            number.copied().ok_or_else(|| Error::Throttled("by an injected fault".to_owned()))
        };
        soon(records.iter().map(recall).collect())
    }

    fn split_shard<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        at: HashKey,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let mut state = self.state.lock();
        let noted = state.note(format!("split {} at {at}", shard.index()));
        if noted.is_ok() {
            let range = stream.map.get(shard).unwrap().range;
            let ranges = [
                HashKeyRange { first: range.first, last: HashKey(at.0 - 1) },
                HashKeyRange { first: at, last: range.last },
            ];
            state.reshard(stream.name.as_str(), &[shard], &ranges);
        }
        soon(noted)
    }

    fn merge_shards<'a>(
        &'a self,
        stream: &'a Stream,
        shard: ShardId,
        adjacent: ShardId,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let mut state = self.state.lock();
        let noted = state.note(format!("merge {} {}", shard.index(), adjacent.index()));
        if noted.is_ok() {
            let [low, high] = [shard, adjacent].map(|id| stream.map.get(id).unwrap().range);
            let range = HashKeyRange { first: low.first, last: high.last };
            state.reshard(stream.name.as_str(), &[shard, adjacent], &[range]);
        }
        soon(noted)
    }

    fn update_shard_count<'a>(
        &'a self,
        stream: &'a Stream,
        target: u32,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let mut state = self.state.lock();
        let noted = state.note(format!("scale to {target}"));
        let command = Command::Rescale {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            map_version: stream.map_version(),
            goal: metadata::rescale_plan::goal(&stream.map, target),
            now: self.clock.now(),
            limited: true,
        };
        soon(noted.and_then(|()| state.apply(&command, &stream.name)))
    }

    fn update_mode<'a>(
        &'a self,
        stream: &'a Stream,
        mode: StreamMode,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let mut state = self.state.lock();
        let noted = state.note(format!("mode {mode:?}"));
        if noted.is_ok() {
            state.change(stream.name.as_str(), |stream| stream.mode = mode);
        }
        soon(noted)
    }

    fn change_stream<'a>(
        &'a self,
        stream: &'a Stream,
        change: Change,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let mut state = self.state.lock();
        let noted = state.note(format!("{change:?}"));
        let command = Command::ChangeStream {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            change,
            now: self.clock.now(),
            limited: true,
        };
        let applied = noted.and_then(|()| state.apply(&command, &stream.name));
        drop(state);
        self.tell();
        soon(applied)
    }

    fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        _: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let command = Command::SetCommitment { account, enabled, now: self.clock.now() };
        let name = "none".parse().unwrap();
        soon(self.state.lock().apply(&command, &name))
    }

    fn settings_at_first(&self) -> Settings {
        Settings { regional: true, ..Settings::default() }
    }

    fn read<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        _: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        let state = self.state.lock();
        soon(match &state.read_fault {
            Some(error) => Err(error.clone()),
            None => Ok((state.read(shard, from, count_max), state.stale)),
        })
    }

    fn read_counted<'a>(
        &'a self,
        shard: &'a Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Page, bool), Error>> {
        self.read(shard, from, count_max, bytes_max)
    }

    fn has_records_from(&self, _: &Shard, _: RecordPosition) -> bool {
        false
    }

    fn seek<'a>(
        &'a self,
        shard: &'a Shard,
        from: ReadFrom,
    ) -> BoxFuture<'a, Result<RecordPosition, Error>> {
        soon(Ok(self.state.lock().seek(shard, from)))
    }

    fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.views.subscribe()
    }

    fn feed(
        &self,
        stream: Arc<Stream>,
        shard: Shard,
        position: RecordPosition,
        _: usize,
    ) -> BoxStream<'static, Result<Portion, Error>> {
        pushed::feed(&self.state, self.views.subscribe(), (stream, shard, position))
    }

    fn hold(&self, shard: Shard, consumer: u64) -> BoxStream<'static, Held> {
        pushed::hold(&self.holds, &shard, consumer)
    }

    fn cluster_status(&self) -> BoxFuture<'_, wire::ClusterStatusResponse> {
        soon(status::cluster())
    }

    fn are_encrypted(&self, stream: &Stream, _numbers: &[SequenceNumber]) -> bool {
        stream.settings.encryption_key.is_some()
    }

    fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str> {
        stream.settings.encryption_key.as_deref()
    }
}
