//! The choice of a restore point, retries, and generated histories of restores and recoveries.

use std::cell::Cell;
use std::future::ready;

use rand::prelude::*;
use tristream_archive::points::State;
use tristream_archive::{Archive, Directory, Error, Settings, object};
use tristream_proto::wire::{ArchivedShard, ArchivedSpan, RestorePoint, ShardCut};

use super::archived::Point;
use super::*;

#[tokio::test(start_paused = true)]
async fn only_an_outage_is_retried_and_not_forever() {
    let outage = Error::Unavailable(String::new());
    let refusal = Error::Refused(String::new());
    for (error, seconds, succeeds) in
        [(&outage, 110, true), (&outage, 130, false), (&refusal, 1, false)]
    {
        let begun = tokio::time::Instant::now();
        let request =
            || ready((begun.elapsed().as_secs() >= seconds).then_some(()).ok_or(error.clone()));
        assert_eq!(retry::patiently(request).await.is_ok(), succeeds, "{error} for {seconds} s");
    }
}

/// Searches points with these times, where `None` is a damaged one. Also returns the number of
/// reads.
async fn search(times: &[Option<u64>], time: u64) -> (search::Found, usize) {
    let reads = Cell::new(0);
    let read = |at: usize| {
        reads.set(reads.get() + 1);
        let point = times[at].map(|begun_ms| RestorePoint { begun_ms, ..Default::default() });
        ready(point.ok_or(Error::Damaged(at.to_string(), String::new())))
    };
    (search::last_before(time, times.len(), read).await.unwrap(), reads.get())
}

#[tokio::test]
async fn a_search_finds_what_a_scan_finds_with_few_reads() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..2_000 {
        let count = rng.random_range(0..40);
        let time = rng.random_range(0..22);
        let times = Vec::from_iter((0..count).map(|at| rng.random_bool(0.7).then_some(1 + at / 2)));
        let at = times.iter().rposition(|it| it.is_some_and(|it| it <= time));
        let later = &times[at.map_or(0, |at| at + 1)..];
        let (found, _) = search(&times, time).await;
        assert_eq!(found.point.map(|it| it.begun_ms), at.and_then(|at| times[at]));
        assert_eq!(found.next_ms, later.iter().find_map(|it| *it));
        assert_eq!(found.damaged.len(), later.iter().take_while(|it| it.is_none()).count());
    }
    let mut times = Vec::from_iter((0..1_628).map(Some));
    assert!(search(&times, 0).await.1 <= 12);
    // The clock was far ahead for a while.
    times[700..900].fill(Some(9_000));
    assert_eq!(search(&times, 1_000).await.0.point.unwrap().begun_ms, 1_000);
}

/// A cluster with one shard.
#[derive(Clone, Default)]
struct Cluster {
    state: State,
    spans: Vec<ArchivedSpan>,
}

impl Cluster {
    fn prefix(&self) -> String {
        self.state.prefix.clone().unwrap()
    }

    fn begin(mut state: State, mut spans: Vec<ArchivedSpan>, prefix: String) -> Cluster {
        state.prefix = Some(prefix.clone());
        spans.push(ArchivedSpan { prefix, ..Default::default() });
        Cluster { state, spans }
    }

    fn keys(&self) -> BTreeSet<String> {
        let keys = |span: &ArchivedSpan| {
            Vec::from_iter((0..span.next).map(|it| object::key(&span.prefix, GroupId(1), it)))
        };
        self.spans.iter().flat_map(keys).collect()
    }

    /// Runs for some hours, and then writes an object and a point.
    async fn run(&mut self, archive: &Archive, hours: u64, begun_ms: u64) {
        let prefix = self.prefix();
        let span = self.spans.last_mut().unwrap();
        archive.mark(&prefix).await.unwrap();
        archive.create(&object::key(&prefix, GroupId(1), span.next), Bytes::new()).await.unwrap();
        span.next += 1;
        let view = View { archive: Some(Arc::new(self.state.clone())), ..View::default() };
        let archived = Some(ArchivedShard { spans: self.spans.clone(), ..Default::default() });
        let shards = vec![ShardCut { group: 1, archived, ..Default::default() }];
        let metadata = offline::encode(Arc::new(view)).unwrap();
        let point = RestorePoint { begun_ms, metadata, shards, ..Default::default() };
        let name = self.state.name_next(Duration::from_secs(hours * 3600), 1);
        archive.write_point(&prefix, &name, point).await.unwrap();
        self.state.stored(&name);
    }

    async fn sweep(&self, archive: &Archive) {
        archive.sweep(&self.state, &mut Default::default()).await.unwrap();
    }
}

#[tokio::test]
async fn every_remaining_point_can_be_adopted_and_the_rest_is_cleaned_up() {
    for seed in 0..10 {
        let mut rng = StdRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings::new(String::new(), Arc::new(Directory::new(dir.path().into())));
        let archive = Archive::new(settings, None, Tasks::new());
        let has = |key: &String| dir.path().join(key).exists();
        let has_point = |it: &Cluster| has(&format!("{}/points/{}", it.prefix(), it.state.newest));

        // The position of a point in `points` is its time.
        let mut live = Cluster::begin(State::default(), vec![], "c0".into());
        let mut points = vec![];
        for step in 1..6 {
            for hours in [1, if rng.random_bool(0.2) { 25 } else { 1 }] {
                live.run(&archive, hours, points.len() as u64).await;
                points.push(live.clone());
            }

            let owner = live.prefix();
            let is_recovery = rng.random_bool(0.25);
            // A recovery can precede the first sweep.
            if !is_recovery || rng.random_bool(0.5) {
                live.sweep(&archive).await;
            }
            let kept = Vec::from_iter(points.iter().zip(0..).filter(|(it, _)| has_point(it)));
            assert!(kept.iter().all(|(it, _)| it.keys().iter().all(has)), "seed {seed}");
            if is_recovery {
                let prefix = format!("{}-{step:08x}", &owner[..2]);
                live = Cluster::begin(live.state.succeeded(true), live.spans, prefix);
                continue;
            }

            let (wanted, time) = *kept.choose(&mut rng).unwrap();
            let cluster = rng.random_bool(0.5).then(|| wanted.prefix());
            let mut point =
                Point::choose(archive.clone(), cluster, Some(Timestamp(time))).await.unwrap();
            assert_eq!(point.content.begun_ms, time, "seed {seed}");
            assert_eq!(point.take_over(&[]).await.is_ok(), wanted.prefix() == owner, "seed {seed}");
            point.take_over(&[owner]).await.unwrap();
            let mut state = wanted.state.succeeded(true);
            state.adopted.extend(point.takeover.discarded);
            live = Cluster::begin(state, wanted.spans.clone(), format!("c{step}"));
        }

        for prefix in &live.state.adopted {
            std::fs::write(dir.path().join(prefix).join("released"), "").unwrap();
        }
        live.run(&archive, 1, 100).await;
        live.run(&archive, 25, 101).await;
        live.sweep(&archive).await;

        assert!(live.keys().iter().all(has), "seed {seed}");
        for old in &points {
            let is_used = live.spans.iter().any(|span| span.prefix == old.prefix());
            assert_eq!(has(&format!("{}/1", old.prefix())), is_used, "seed {seed}");
            assert!(!has_point(old), "seed {seed}");
            assert!(has(&format!("{}/adopted", old.prefix())), "seed {seed}");
        }
    }
}
