//! Runs in rounds, on a stream that is imitated in memory.

mod stream;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::stream::{Flaw, LIVE, Outcome, Run};
use super::*;
use crate::history::tables::{Lease, Outcome as Ended, Request, Response};
use crate::promises::tables_are_linearizable;
use crate::recording::{Recording, Settings};
use crate::report::Proof;

#[tokio::test(start_paused = true)]
async fn an_honest_run_keeps_few_records_and_counts_each_check_once() {
    for seed in 0..20 {
        let mut run = Run::new(seed, Durability::QuorumFsync);
        run.work(600).await;
        assert!(run.rounds.count() > 10, "seed {seed}");
        assert_eq!(run.unexpected, None, "seed {seed}");
        assert!(run.history.records().len() < run.acked / 4, "seed {seed}");

        let Outcome { totals, losses, acked, unknown, .. } = run.finish();
        for Total { promise, finding, told } in &totals {
            assert_eq!(told, &[""; 0], "seed {seed}: {promise}");
            assert!(finding.checked > 0 || *promise == "batches_repeat_whole", "{promise}");
        }
        assert_eq!((losses.acked, losses.lost), (acked, 0), "seed {seed}");
        assert_eq!(unknown.0, unknown.1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_read_of_the_live_readers_is_checked_exactly_once() {
    let mut run = Run::new(1, Durability::QuorumFsync);
    run.work(600).await;
    let outcome = run.finish();

    let final_reads =
        outcome.history.reads().filter(|(by, _)| !LIVE.contains(&by.as_str())).count();
    assert_eq!(
        outcome.of("no_phantom_records").finding.checked as usize,
        outcome.reads + final_reads
    );
}

#[tokio::test(start_paused = true)]
async fn the_final_read_finds_any_change_of_an_early_round() {
    type Damage = fn(&mut Vec<crate::history::Stored>);
    let damages: [(Damage, &str, &str, usize); 4] = [
        (|log| drop(log.drain(5..8)), SURVIVE, "records instead of", 3),
        (|log| log[5].data = "other".into(), SURVIVE, "other contents", 1),
        (|log| log.swap(5, 6), "order_within_shard", "another order", 0),
        (|log| log.insert(5, log[5].clone()), "order_within_shard", "a repeat", 0),
    ];
    for (damage, promise, words, lost) in damages {
        let mut run = Run::new(2, Durability::QuorumFsync);
        run.work(600).await;
        let first = run.shards[0].log[0].position;
        assert_eq!(run.history.find(&run.shards[0].log[5].data), None, "it is forgotten");
        damage(&mut run.shards[0].log);

        let outcome = run.finish();
        let Total { told, .. } = outcome.of(promise);
        assert_eq!(outcome.of(SURVIVE).finding.affected(), lost, "{told:?}");
        assert_eq!(outcome.losses.lost, lost, "{told:?}");
        assert!(told[0].contains(words), "{told:?}");
        assert!(
            told[0].contains(&format!("in {} from {} to", first.shard, first.number)),
            "{told:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_violation_is_found_wherever_the_rounds_end() {
    let flaws = [
        (Flaw::LosesAcked, &[SURVIVE][..]),
        (Flaw::ReaderSkips, &[SURVIVE, "order_within_shard"]),
        (Flaw::RepeatsOld, &["nothing_stored_twice", "no_phantom_records"]),
        (Flaw::StoresRefused, &["nothing_stored_twice", "no_phantom_records"]),
        (Flaw::GroupSkips, &["groups_deliver_in_order"]),
        (Flaw::ReaderRepeats, &["order_within_shard", "no_phantom_records"]),
    ];
    for (flaw, promises) in flaws {
        for seed in 0..15 {
            let mut run = Run::new(seed, Durability::QuorumFsync);
            run.work(SmallRng::seed_from_u64(seed).random_range(60..200)).await;
            run.flaw = Some(flaw);
            run.work(200).await;
            assert!(run.unexpected.is_some(), "{flaw:?}, seed {seed}: no round has found it");

            let outcome = run.finish();
            let is_found = promises.iter().any(|it| outcome.of(it).finding.broken > 0);
            assert!(is_found, "{flaw:?}, seed {seed}: {:?}", outcome.totals);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lower_level_loses_each_record_once_and_goes_on() {
    let mut run = Run::new(3, Durability::LeaderMemory);
    for _ in 0..7 {
        run.flaw = Some(Flaw::LosesAcked);
        run.work(80).await;
    }
    assert_eq!(run.unexpected, None);

    let outcome = run.finish();
    assert_eq!(outcome.losses.lost, 7);
    assert_eq!(outcome.of(SURVIVE).finding.affected(), 7);
    let broken = outcome.totals.iter().filter(|total| total.finding.broken > 0);
    assert_eq!(Vec::from_iter(broken.map(|total| total.promise)), [SURVIVE]);
}

#[tokio::test(start_paused = true)]
async fn only_records_that_may_have_expired_are_not_missed() {
    for (kept_share, is_broken) in [(2, false), (20, true)] {
        let mut run = Run::new(4, Durability::QuorumFsync);
        // The run takes 60 s.
        run.history.set_retention(Duration::from_secs(20));
        run.work(600).await;
        let newest = run.newest_number();
        for shard in &mut run.shards {
            shard.expire_before(newest - newest / kept_share);
        }
        assert_eq!(run.finish().of(SURVIVE).finding.broken > 0, is_broken, "1/{kept_share} kept");
    }
}

#[tokio::test(start_paused = true)]
async fn the_recording_has_the_violation_and_the_figures_of_the_whole_run() {
    let mut run = Run::new(5, Durability::QuorumFsync);
    run.work(200).await;
    run.flaw = Some(Flaw::LosesAcked);
    run.work(400).await;
    let Outcome { mut rounds, mut history, acked, calls, .. } = run.finish();
    rounds.abridge(&mut history);

    let file = tempfile::NamedTempFile::new().unwrap();
    crate::recording::write(&history, "s", 1_000, &mut file.as_file()).unwrap();
    let mut recording = Recording::read(&[file.path().to_owned()]).unwrap();
    let judged = recording.judge(&Settings { all_puts: true, ..Settings::default() });
    assert!(judged.acked < acked / 4);
    let broken = judged.promises.iter().filter(|case| case.broken > 0);
    assert_eq!(Vec::from_iter(broken.map(|case| case.promise)), [SURVIVE]);
    assert!(judged.promises[0].stories[0].lines.iter().any(|line| line.contains("is acked at")));

    let page = serde_json::json!(Proof::new(&recording, &judged));
    assert_eq!(page["head"]["acked"], acked);
    let puts = page["costs"]["without_faults"]["puts"].as_u64().unwrap() as usize;
    assert_eq!(puts, calls);
}

#[test]
fn the_notes_of_old_faults_are_forgotten_but_not_the_leaders() {
    let mut history = History::new();
    let at = Duration::from_secs;
    history.note_at(at(0), Note::Watching { zones: vec!["a".into()] });
    history.note_at(at(0), Note::Leaders { leaders: [("s".into(), Some("a".into()))].into() });
    for number in 1..=600 {
        let kind = recording::FaultKind::Down;
        let id = number.to_string();
        history.note_at(at(number), Note::FaultBegins { id, kind, zones: vec![], what: "".into() });
    }

    assert_eq!(evidence::forget_old_notes(&mut history), 100);
    let [watching, leaders, ..] = history.asides() else { panic!() };
    assert_eq!([watching.at, leaders.at], [at(101); 2]);
    assert!(matches!(&leaders.note, Note::Leaders { leaders } if leaders.len() == 1));
    assert_eq!(history.asides().len(), 502);
}

#[test]
fn a_table_goes_on_from_its_last_scan_with_its_writes_of_unknown_outcome() {
    let lease = |counter| Lease { counter, owner: None };
    let items = |counter| Ended::Ok(Response::Items(vec![(0, lease(counter))]));
    for (counter, holds) in [(1, true), (2, true), (3, false)] {
        let mut history = History::new();
        let tables = &mut history.tables;
        for (request, outcome) in [
            (Request::Put(0, lease(2)), Ended::Unknown),
            (Request::Put(0, lease(1)), Ended::Ok(Response::Items(Vec::new()))),
            (Request::Scan, items(1)),
        ] {
            let number = tables.invoke(request);
            tables.end(number, outcome);
        }

        let open = tables.invoke(Request::Get(0));
        tables.forget_settled();
        assert_eq!((tables.calls.len(), tables.count()), (3, 4));
        tables.end(open, items(counter));
        assert_eq!(tables_are_linearizable::check(&history).holds(), holds, "counter {counter}");
    }
}
