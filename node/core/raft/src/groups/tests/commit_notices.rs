//! When a follower learns that an entry is committed. Time is simulated, so nothing takes any
//! except timers.

use super::trio::{Trio, Words, in_time};
use super::*;

/// Much less than a pulse.
const MOMENT: Duration = Duration::from_millis(3);
const PULSE: Duration = Duration::from_millis(25);

/// A group whose followers have told the leader that they can wait.
async fn without_readers() -> Trio {
    let trio = Trio::open(GroupId(6)).await;
    trio.led_by(NodeId(1)).await;
    trio.collect(0..2).await;
    put(&trio, "for readers").await;
    tokio::time::sleep(2 * PULSE).await;
    trio
}

/// Returns the entry's index, a moment after it was committed.
async fn put(trio: &Trio, word: &'static str) -> u64 {
    let proposal = trio.groups[0].propose(word.into(), None).await.expect("taken");
    let (id, ()) = proposal.await.expect("committed");
    tokio::time::sleep(MOMENT).await;
    id.index
}

fn followers_with(trio: &Trio, index: u64) -> [bool; 2] {
    let has = |group: &Group<Words>| *group.applied().borrow() >= Some(index);
    [has(&trio.groups[1]), has(&trio.groups[2])]
}

#[tokio::test(start_paused = true)]
async fn without_readers_the_next_entry_or_a_timer_tells_them() {
    in_time(async {
        let trio = without_readers().await;
        let before = trio.appends();
        let first = put(&trio, "for readers").await;
        assert_eq!(followers_with(&trio, first), [false; 2]);
        let second = put(&trio, "for readers").await;
        assert_eq!(followers_with(&trio, first), [true; 2]);
        assert_eq!(trio.appends() - before, 4, "two entries to two followers, and no notice");
        tokio::time::sleep(PULSE).await;
        assert_eq!(followers_with(&trio, second), [true; 2]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_a_notice_that_is_held_back_and_all_later_ones_at_once() {
    in_time(async {
        let trio = without_readers().await;
        let held = put(&trio, "for readers").await;
        let reader = trio.groups[1].reader();
        tokio::time::sleep(MOMENT).await;
        assert!(reader.is_first);
        assert_eq!(followers_with(&trio, held), [true, false]);
        assert_eq!(followers_with(&trio, put(&trio, "for readers").await), [true, false]);
        drop(reader);
        assert!(followers_with(&trio, put(&trio, "for readers").await)[0], "another is expected");
        tokio::time::sleep(trio.running[1].groups.lease() * (READER_LEASES + 1)).await;
        put(&trio, "for readers").await;
        tokio::time::sleep(2 * PULSE).await;
        assert_eq!(followers_with(&trio, put(&trio, "for readers").await), [false; 2]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn other_commands_are_applied_at_once() {
    in_time(async {
        let trio = without_readers().await;
        assert_eq!(followers_with(&trio, put(&trio, "a seal").await), [true; 2]);
    })
    .await;
}
