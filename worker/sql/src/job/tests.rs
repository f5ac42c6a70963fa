//! Runs the job on a simulated stream with reshards, late records, lagging nodes and crashes at any
//! step.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::ensure;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tristream_client::{End, Event};
use tristream_proto::domain::{
    GroupId, HashKey, HashKeyRange, MapVersion, PartitionKey, SequenceNumber, ShardMap,
    StoredRecord,
};

use super::*;

const BEGIN: u64 = 1_000_000;

/// What happens to a stream, after a pause in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// The record becomes visible this long after its timestamp.
    Put(usize, u64),
    Split(usize),
    Merge(usize),
}

#[derive(Default)]
struct World {
    now: u64,
    /// The time after which nothing more happens.
    last: u64,
    /// Each version of the map, from the time at which it is visible.
    maps: Vec<(u64, ShardMap)>,
    logs: BTreeMap<ShardId, Vec<(u64, StoredRecord)>>,
    /// Decide about crashes, lag and the sizes of events. When they are used up, nothing fails.
    dice: Vec<u8>,
    is_lagging: bool,
    note: String,
    positions: BTreeMap<ShardId, Position>,
    taken: Vec<StoredRecord>,
    published: BTreeMap<Window, Vec<StoredRecord>>,
    records_read: usize,
    idle_millis: u64,
    /// How much too early each wait returns, as with a clock that is ahead.
    ahead: u64,
    /// The last event of the open subscription was at its tip.
    is_at_tip: bool,
}

impl World {
    fn new(changes: &[(u64, Change)], dice: Vec<u8>) -> World {
        let shard = |id: usize, range, parents| Shard {
            id: ShardId::from(id as u32),
            group: GroupId(id as u64 + 1),
            range,
            creation_second: 1,
            parents,
            replicas: vec![],
            closed_second: None,
        };
        let ranges = HashKeyRange::uniform(2).into_iter().enumerate();
        let mut all: Vec<Shard> = ranges.map(|(id, range)| shard(id, range, vec![])).collect();
        let mut world = World { now: BEGIN, dice, ..World::default() };
        world.maps.push((0, ShardMap::new(MapVersion(1), all.clone()).unwrap()));

        let mut time = BEGIN;
        let mut visible = BTreeMap::new();
        for (counter, &(pause, change)) in (1..).zip(changes) {
            time += pause;
            let mut open: Vec<Shard> = all.iter().filter(|it| it.is_open()).cloned().collect();
            open.sort_by_key(|it| it.range.first);
            let (parents, ranges) = match change {
                Change::Put(index, delay) => {
                    let id = open[index % open.len()].id;
                    let at: &mut u64 = visible.entry(id).or_default();
                    *at = (*at).max(time + delay);
                    let record = StoredRecord {
                        sequence_number: SequenceNumber {
                            counter,
                            ..SequenceNumber::start_of(id, 1)
                        },
                        arrival: Timestamp(time),
                        partition_key: PartitionKey::absent(),
                        data: Default::default(),
                    };
                    world.logs.entry(id).or_default().push((*at, record));
                    continue;
                }
                Change::Split(index) => {
                    let Shard { id, range, .. } = open[index % open.len()];
                    let middle = range.first.0.midpoint(range.last.0);
                    let low = HashKeyRange { last: HashKey(middle), ..range };
                    (vec![id], vec![low, HashKeyRange { first: HashKey(middle + 1), ..range }])
                }
                Change::Merge(_) if open.len() == 1 => continue,
                Change::Merge(index) => {
                    let [low, high] = [0, 1].map(|it| &open[index % (open.len() - 1) + it]);
                    (
                        vec![low.id, high.id],
                        vec![HashKeyRange { last: high.range.last, ..low.range }],
                    )
                }
            };

            for parent in &parents {
                all[parent.index() as usize].closed_second = Some(1);
                time = time.max(visible.get(parent).copied().unwrap_or(0));
            }
            for range in ranges {
                all.push(shard(all.len(), range, parents.clone()));
            }
            let version = MapVersion(world.maps.len() as u64 + 1);
            world.maps.push((time, ShardMap::new(version, all.clone()).unwrap()));
        }

        world.last = visible.into_values().fold(time, u64::max);
        world
    }

    fn roll(&mut self, sides: u8) -> u8 {
        self.dice.pop().map_or(sides - 1, |die| die % sides)
    }

    fn pass_time(&mut self, until: u64) {
        if until > self.now {
            // The job has caught up. Some time after the last change and fault, it has nothing left
            // to do.
            let is_idle = self.now > self.last && self.dice.is_empty();
            self.idle_millis += if is_idle { until - self.now } else { 0 };
            self.now = until;
        }
    }

    fn may_crash(&mut self) -> anyhow::Result<()> {
        ensure!(self.roll(12) != 0, "crash");
        Ok(())
    }

    fn map_at(&self, time: u64) -> &ShardMap {
        &self.maps.iter().rfind(|(at, _)| *at <= time).unwrap().1
    }

    /// Restarts the job until it is idle, and checks that every record is in exactly one window.
    fn run(self, lengths: &[u64]) -> World {
        let world = RefCell::new(self);
        for length in lengths.iter().cycle() {
            let note = Note::parse(&world.borrow().note, 0).unwrap();
            let stored = (note, world.borrow().positions.clone());
            world.borrow_mut().taken.clear();
            let mut source = Process(&world);
            let mut effects = Process(&world);
            let job = run(&mut source, &mut effects, stored, Duration::from_secs(*length));
            match futures::executor::block_on(job).unwrap_err().to_string().as_str() {
                "crash" => {}
                "idle" => break,
                other => panic!("{other}"),
            }
        }
        let world = world.into_inner();
        let counter = |record: &StoredRecord| record.sequence_number.counter;
        let mut seen: Vec<u64> = world.published.values().flatten().map(counter).collect();
        seen.sort_unstable();
        let all: BTreeSet<u64> = world.logs.values().flatten().map(|it| counter(&it.1)).collect();
        assert_eq!(seen, Vec::from_iter(all));
        let mut end = 0;
        for (window, records) in &world.published {
            assert!(window.start >= end, "{window:?}");
            assert!(!records.is_empty(), "{window:?}");
            assert!(records.iter().all(|record| record.arrival.0 < window.end));
            end = window.end;
        }
        world
    }

    fn late_records(&self) -> usize {
        let late = |(window, records): (&Window, &Vec<StoredRecord>)| {
            records.iter().filter(|record| record.arrival.0 < window.start).count()
        };
        self.published.iter().map(late).sum()
    }
}

struct Process<'a>(&'a RefCell<World>);

impl Source for Process<'_> {
    async fn map(&mut self) -> anyhow::Result<ShardMap> {
        let world = &mut *self.0.borrow_mut();
        let lag = if world.roll(3) == 0 { 20_000 } else { 0 };
        Ok(world.map_at(world.now - lag).clone())
    }

    async fn read(&mut self, shard: ShardId, start: Start) -> anyhow::Result<Option<Event>> {
        let world = &mut *self.0.borrow_mut();
        ensure!(world.idle_millis < 20_000, "idle");
        world.may_crash()?;
        if world.is_at_tip {
            world.pass_time(world.now + 500);
        }
        // A node without a quorum is behind and says so. A follower may be behind without knowing.
        let stale = world.roll(6) == 0;
        let is_behind = stale || (world.roll(6) == 0 && world.is_lagging);
        let time = world.now - if is_behind { 5_000 } else { 0 };
        let count = usize::from(world.roll(5));
        let from = if let Start::At(number) = start { number.counter } else { 0 };
        let log = world.logs.get(&shard).into_iter().flatten();
        let mut rest = log.filter(|(at, it)| *at <= time && it.sequence_number.counter >= from);
        let records: Vec<_> = rest.by_ref().take(count).map(|it| it.1.clone()).collect();
        let is_at_tip = rest.next().is_none();
        let map = world.map_at(time);
        let children = map.shards().iter().filter(|it| it.parents.contains(&shard));
        let end = End { children: children.cloned().collect(), map_version: map.version() };
        let end = Some(end).filter(|end| is_at_tip && !end.children.is_empty());
        let counter = records.last().map_or(from, |it| it.sequence_number.counter + 1);
        let next = Some(SequenceNumber { counter, ..SequenceNumber::start_of(shard, 1) });
        world.records_read += records.len();
        world.is_at_tip = is_at_tip && !is_behind;
        let millis_behind = u64::from(!is_at_tip);
        let time = Timestamp(world.now);
        Ok(Some(Event { shard, records, millis_behind, stale, next, end, time }))
    }

    fn close(&mut self) {
        self.0.borrow_mut().is_at_tip = false;
    }

    async fn wait(&mut self, until: Timestamp) {
        let world = &mut *self.0.borrow_mut();
        world.pass_time(until.0.saturating_sub(world.ahead));
    }

    async fn pause(&mut self, time: Duration) {
        self.0.borrow_mut().now += time.as_millis() as u64;
    }
}

impl Sink for Process<'_> {
    fn take(&mut self, records: &[StoredRecord], _: HashKeyRange) -> anyhow::Result<()> {
        self.0.borrow_mut().taken.extend_from_slice(records);
        Ok(())
    }
}

impl Effects for Process<'_> {
    async fn store(&mut self, moves: &[Position], note: &Note) -> anyhow::Result<()> {
        let world = &mut *self.0.borrow_mut();
        for position in moves {
            world.may_crash()?;
            if let Some(old) = world.positions.insert(position.after.shard, *position) {
                assert!(old.after <= position.after);
                assert!(old.is_ended <= position.is_ended);
            }
        }
        world.may_crash()?;
        world.note = serde_json::to_string(note)?;
        world.may_crash()
    }

    async fn publish(&mut self, window: Window) -> anyhow::Result<Vec<Column>> {
        let world = &mut *self.0.borrow_mut();
        world.may_crash()?;
        let records = std::mem::take(&mut world.taken);
        if let Some(earlier) = world.published.insert(window, records.clone()) {
            assert_eq!(earlier, records, "a repeat of {window:?} differs");
        }
        world.may_crash().map(|()| vec![])
    }

    fn remember(&mut self, _: &[Column]) {}
}

fn changes(delay_max: u64) -> impl Strategy<Value = Vec<(u64, Change)>> {
    let change = prop_oneof![
        8 => (0..8usize, 0..delay_max).prop_map(|(shard, delay)| Change::Put(shard, delay)),
        1 => (0..8usize).prop_map(Change::Split),
        1 => (0..8usize).prop_map(Change::Merge),
    ];
    prop::collection::vec((prop_oneof![8 => 0..700u64, 1 => 0..9_000u64], change), 0..50)
}

fn dice() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..600)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(36),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_record_is_in_exactly_one_window(
        changes in changes(6_000),
        dice in dice(),
        backlog in 0..30_000u64,
        lengths in prop::collection::vec(1..6u64, 1..3),
    ) {
        World { now: BEGIN + backlog, is_lagging: true, ..World::new(&changes, dice) }.run(&lengths);
    }

    #[test]
    fn a_record_that_is_committed_in_time_is_in_the_window_of_its_arrival(
        changes in changes(900),
        dice in dice(),
        backlog in 0..30_000u64,
        ahead in prop_oneof![Just(0), 0..30_000u64],
    ) {
        let world = World { now: BEGIN + backlog, ahead, ..World::new(&changes, dice) }.run(&[2]);
        prop_assert_eq!(world.late_records(), 0);
    }
}

#[test]
fn a_late_record_is_in_the_next_open_window() {
    let world = World::new(&[(100, Change::Put(0, 0)), (100, Change::Put(1, 3_500))], vec![]);
    let starts: Vec<u64> = world.run(&[2]).published.keys().map(|it| it.start - BEGIN).collect();
    assert_eq!(starts, [0, 2_000]);
}

#[test]
fn a_backlog_is_read_once() {
    let changes: Vec<_> = (0..300).map(|index| (900, Change::Put(index, 0))).collect();
    let world = World { now: 2 * BEGIN, ..World::new(&changes, vec![]) }.run(&[1]);
    assert_eq!((world.records_read, world.late_records()), (300, 0));
}

#[test]
fn windows_skip_gaps_and_never_overlap() {
    let next = |due, seconds| {
        Window { start: 0, end: 4_000 }.next(Timestamp(due), Duration::from_secs(seconds))
    };
    assert_eq!(next(100, 2), Window { start: 4_000, end: 6_000 });
    assert_eq!(next(61_500, 2), Window { start: 60_000, end: 62_000 });
    assert_eq!(next(100, 10), Window { start: 4_000, end: 10_000 });
}

#[test]
fn a_seek_discards_the_note() {
    let note = Note { generation: 3, bounds: vec![Bound(0, 1, 2, false)], ..Note::default() };
    let text = serde_json::to_string(&note).unwrap();
    assert_eq!(Note::parse(&text, 3).unwrap(), note);
    assert_eq!(Note::parse(&text, 4).unwrap(), Note { generation: 4, ..Note::default() });
    assert!(Note::parse("of another program", 3).is_err());
}
