//! The metadata's leader dies while the vote of a zone moves to another node.

use super::trio::{Trio, Words, collect, in_time, pause, seats};
use super::*;
use crate::Stage;

const SUCCESSOR: NodeId = NodeId(4);

#[tokio::test(start_paused = true)]
async fn the_node_that_loses_its_vote_campaigns_if_it_alone_has_that_entry() {
    in_time(async {
        let mut trio = Trio::open_at_seats(GroupId::META, seats(4).await).await;
        trio.led_by(NodeId(1)).await;
        trio.collect(0..2).await;
        let fourth = trio.seats[3].run().await;
        let opened = fourth.groups.open(GroupId::META, Words::default(), &[]).await;
        trio.groups.push(opened.expect("opens"));
        trio.running.push(fourth);

        let leader = trio.running.remove(0);
        let step = || leader.groups.step_move(GroupId::META, SUCCESSOR, async { Ok(()) });
        while !step().await.is_ok_and(|step| step.stage == Stage::Joint) {
            pause().await;
        }
        collect(&trio.groups, 2..3).await;

        // Only the third node gets the entry that ends the joint membership.
        for node in [1, 3] {
            trio.change_line(node, |line| line.deaf_to = vec![NodeId(1)]);
        }
        assert!(step().await.is_err());
        assert!(trio.groups[2].is_learner());
        trio.groups.remove(0);
        trio.seats[0].stop(leader).await;

        collect(&trio.groups, 3..4).await;
        assert!(!trio.groups[1].inner.is_outgoing_voter());
    })
    .await;
}
