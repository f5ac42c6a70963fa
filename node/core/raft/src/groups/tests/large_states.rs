//! Checkpoints that do not fit into one message.

use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;

use super::trio::{Trio, collect, in_time, pause, purge};
use super::*;

const ABOVE_A_MESSAGE: usize = GRPC_MESSAGE_BYTES_MAX + 1;
const THREE_PIECES: usize = 5 << 19;

/// The third node is down while the others purge their logs and keep a state of this size.
async fn third_misses_a_purge(bytes: usize) -> Trio {
    let mut trio = Trio::open(GroupId::META).await;
    trio.collect(0..2).await;
    purge(&trio.groups[2]).await;
    trio.stop().await;
    trio.collect(2..4).await;
    trio.groups.iter().for_each(|group| group.amend(|words| words.padding = bytes));
    trio.others_purge().await;
    trio
}

async fn third_catches_up(mut trio: Trio, bytes: usize) {
    trio.start(2).await.expect("opens");
    trio.collect(4..5).await;
    assert_eq!(trio.groups[2].inspect(|words| words.padding), bytes);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_a_purge_gets_a_state_above_the_size_of_a_message() {
    in_time(async {
        let trio = third_misses_a_purge(ABOVE_A_MESSAGE).await;
        third_catches_up(trio, ABOVE_A_MESSAGE).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_state_arrives_although_it_takes_longer_than_the_first_deadline() {
    in_time(async {
        let trio = third_misses_a_purge(THREE_PIECES).await;
        trio.change_line(2, |line| line.checkpoint_time = Some(Duration::from_secs(20)));
        third_catches_up(trio, THREE_PIECES).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_checkpoint_is_damaged_fetches_such_a_state() {
    in_time(async {
        let trio = third_misses_a_purge(ABOVE_A_MESSAGE).await;
        corrupt(&trio.seats[2].disk, "collected:").await;
        third_catches_up(trio, ABOVE_A_MESSAGE).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_gets_only_heartbeats_knows_what_it_lacks() {
    in_time(async {
        let trio = Trio::open(GroupId::META).await;
        trio.led_by(NodeId(1)).await;
        trio.collect(0..2).await;
        trio.hold_entries(2, true);
        collect(&trio.groups[..2], 2..5).await;
        let committed = trio.groups[0].status().committed;
        let third = &trio.groups[2];
        while Some(third.leader_committed()) != committed {
            pause().await;
        }
        assert_eq!(third.status().applied, committed.map(|index| index - 3));
    })
    .await;
}
