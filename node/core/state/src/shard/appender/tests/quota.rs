//! Tests a shard's write quota in simulated time.

use super::*;

/// A shard with a quota of ten records per second.
fn slow() -> Bench {
    let figures = Figures { write_records_per_second: 10, ..Figures::default() };
    limited_bench(&shard(), leading(1, true), Some(Arc::new(figures)))
}

impl Bench {
    async fn pass(&self, time: Duration) {
        let now = self.clock.now();
        *self.clock.0.lock() = now.after(time);
        tokio::time::advance(time).await;
    }

    /// Sends a put, and commits its entry, if any, at `index`. Returns the positions of the stored
    /// records.
    async fn stored(&self, put: Vec<Record>, index: u64) -> Result<Vec<(u64, u32)>, AppendError> {
        let answer = self.send_within(put, LONG);
        self.settle().await;
        let proposed = self.group.script.lock().proposed.pop_front();
        if let Some(proposed) = proposed {
            proposed.land(index);
        }
        answer.await.expect("no panic").map(|numbers| positions(&numbers))
    }
}

fn ordinals(count: u16) -> Vec<u16> {
    (0..count).collect()
}

#[tokio::test(start_paused = true)]
async fn the_first_records_of_a_call_are_stored_and_the_rest_when_it_is_sent_again() {
    let bench = slow();
    let first = bench.stored(sent(7, &ordinals(15)), 3).await.expect("a part");
    assert_eq!(first, (0..10).map(|at| (3, at)).collect::<Vec<_>>());
    assert_eq!(bench.stored(sent(8, &[0]), 4).await, Err(AppendError::OverQuota));
    let same = bench.stored(sent(7, &ordinals(15)), 4).await.expect("what it has");
    assert_eq!(
        same, first,
        "nothing of the rest was stored, and the quota does not matter for what was"
    );

    bench.pass(Duration::from_millis(300)).await;
    let more = bench.stored(sent(7, &ordinals(15)), 4).await.expect("a larger part");
    assert_eq!(
        (more.len(), &more[..10], &more[10..]),
        (13, &first[..], &[(4, 0), (4, 1), (4, 2)][..])
    );
    assert_eq!(bench.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_takes_no_part_gets_all_or_nothing() {
    let bench = slow();
    let whole =
        |call| bench.appender.append(sent(call, &ordinals(15)), false, Instant::now() + LONG);
    let (stored, ()) = tokio::join!(whole(7), async { bench.proposed().await.land(3) });
    assert_eq!(stored.map(|numbers| numbers.len()), Ok(15));
    bench.pass(Duration::from_millis(400)).await;
    assert_eq!(whole(8).await, Err(AppendError::OverQuota), "five are still to be waited for");
    bench.pass(Duration::from_millis(200)).await;
    let (stored, ()) = tokio::join!(whole(8), async { bench.proposed().await.land(4) });
    assert_eq!(stored.map(|numbers| numbers.len()), Ok(15));
}

/// Sends three times the limit for a minute. Leadership begins anew every `term`. Returns the part
/// of the limit that was stored.
async fn overload(term: Duration) -> f64 {
    let bench = limited_bench(&shard(), leading(1, true), Some(Arc::new(Figures::default())));
    let minute = Duration::from_secs(60);
    let tick = Duration::from_millis(20);
    let begun = Instant::now();
    let mut led_since = Instant::now();
    let mut number = 1;
    let mut stored = 0;
    let mut index = 2;
    while begun.elapsed() < minute {
        if led_since.elapsed() >= term {
            led_since = Instant::now();
            number += 1;
            bench.group.leader.send_replace(leading(number, true));
        }
        index += 1;
        stored += match bench.stored(records(&["k"; 60]), index).await {
            Ok(places) => places.len(),
            Err(AppendError::OverQuota) => 0,
            Err(other) => panic!("{other}"),
        };
        bench.pass(tick).await;
    }
    stored as f64 / (1_000.0 * minute.as_secs_f64())
}

#[tokio::test(start_paused = true)]
async fn three_times_the_limit_is_stored_at_the_limit() {
    let part = overload(LONG).await;
    assert!((0.98..=1.02).contains(&part), "{part} of the limit");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_grant_the_same_second_again() {
    let part = overload(Duration::from_secs(3)).await;
    assert!((0.98..=1.02).contains(&part), "{part} of the limit");
}

#[tokio::test(start_paused = true)]
async fn a_load_just_below_the_limit_is_not_refused() {
    let bench = limited_bench(&shard(), leading(1, true), Some(Arc::new(Figures::default())));
    for index in 0..3_000 {
        let stored = bench.stored(records(&["k"; 99]), 3 + index).await;
        assert_eq!(stored.map(|places| places.len()), Ok(99));
        bench.pass(Duration::from_millis(100)).await;
    }
}
