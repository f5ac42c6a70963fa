//! Losses of hand-made histories.

use tristream_client::domain::Durability::{LeaderFsync, LeaderMemory, QuorumFsync, QuorumMemory};
use tristream_client::recording::FaultKind;

use super::*;
use crate::history::Event;
use crate::history::{Aside, SequenceNumber, Stored};
use crate::promises::order_within_shard;

const SHARD: &str = "shardId-000000000000";

fn position(number: &str) -> Position {
    Position { shard: SHARD.into(), number: SequenceNumber::parse(number).unwrap() }
}

fn read(history: &mut History, reader: &'static str, number: &str, data: &'static str) {
    let stored = Stored { position: position(number), key: "k".to_owned(), data: data.into() };
    history.push(Event::Read(reader, stored));
}

/// `b` is lost, and `c` gets its number.
fn with_a_loss() -> History {
    let mut history = History::new();
    for (number, data) in [("1", "a"), ("2", "b"), ("2", "c")] {
        let id = history.intend(Some("k".to_owned()), data);
        history.push(Event::Sent(id));
        history.push(Event::Acked(id, position(number)));
    }
    read(&mut history, "whole", "1", "a");
    read(&mut history, "whole", "2", "c");
    assert_eq!(Losses::of(&history, LeaderMemory).lost, 0, "the shard is not read whole");
    history.push(Event::ReadAll("whole", SHARD.to_owned()));
    history
}

#[test]
fn a_loss_excuses_other_promises_only_at_a_lower_level_and_if_nobody_saw_the_record() {
    let holds = |history: &mut History, level| {
        let judge =
            |it: &History| vec![acked_records_survive::check(it), order_within_shard::check(it)];
        Vec::from_iter(verdicts(history, level, judge).iter().map(Verdict::holds))
    };
    let mut history = with_a_loss();
    let losses = Losses::of(&history, LeaderMemory);
    assert_eq!((losses.lost, losses.acked, losses.by_fault[0].records[0].record), (1, 3, 1));
    assert_eq!(holds(&mut history, LeaderMemory), [false, true]);
    assert_eq!(holds(&mut history, QuorumFsync), [false, false]);
    read(&mut history, "live", "2", "b");
    assert_eq!(holds(&mut history, LeaderMemory), [false, false, false]);
}

#[test]
fn the_fault_that_ended_the_leaders_term_is_blamed() {
    let leads = |zone: &str| Note::Leaders { leaders: [(SHARD.into(), Some(zone.into()))].into() };
    let begins = |what: &str, kind, zone: &str| Note::FaultBegins {
        id: what.into(),
        kind,
        zones: vec![zone.into()],
        what: what.into(),
    };
    let notes = [
        leads("az-a"),
        begins("over", FaultKind::Cut, "az-a"),
        Note::FaultEnds { id: "over".into() },
        begins("slow", FaultKind::Slow, "az-a"),
        begins("follower dies", FaultKind::Down, "az-b"),
        begins("leader is cut off", FaultKind::Cut, "az-a"),
        Note::Leaders { leaders: [(SHARD.into(), None)].into() },
        leads("az-c"),
        begins("later", FaultKind::Down, "az-c"),
    ];
    let aside = |(at, note)| Aside { after: 0, at: Duration::from_secs(at), by: "lab", note };
    let asides: Vec<Aside> = (0..).zip(notes).map(aside).collect();
    let timeline = Timeline::of(&asides);
    let blame =
        |level, sent_ms| timeline.blame(level, SHARD, [Duration::from_millis(sent_ms); 2]).0;
    assert_eq!(blame(LeaderFsync, 3_000), "leader is cut off at 5.0 s");
    assert_eq!(blame(QuorumMemory, 3_000), "follower dies at 4.0 s");
    assert_eq!(blame(LeaderFsync, 6_500), "later at 8.0 s", "sent while nobody led");
    let notes = [leads("az-a"), leads("az-b"), begins("killed", FaultKind::Down, "az-b")];
    let asides: Vec<Aside> = (0..).zip(notes).map(aside).collect();
    let across_a_handover = [500, 1_900].map(Duration::from_millis);
    let blamed = Timeline::of(&asides).blame(LeaderMemory, SHARD, across_a_handover).0;
    assert_eq!(blamed, "killed at 2.0 s");
}
