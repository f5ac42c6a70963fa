//! A reader that is told that no record follows has got every record that was acknowledged before
//! it asked, unless the record may have expired. In the Kinesis API, a lag of 0 says so whatever
//! the headers are. A subscriber also has every record that was acknowledged more than a few
//! seconds before such an event. A reader that begins at `LATEST` gets no record that was
//! acknowledged before it asked.

use super::{About, Verdict};
use crate::history::{Fact, History, Map, Name, Position, RecordId, SequenceNumber, Tip};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("tips_are_fresh");
    // Of each shard, the newest number acked so far, and as which event.
    let mut acked: Map<Name, Vec<(usize, &SequenceNumber, RecordId)>> = Map::default();
    for (event, fact) in history.facts().enumerate() {
        let Fact::Acked(id, place) = fact else { continue };
        let Position { shard, number } = &history[place];
        let newest = acked.entry(*shard).or_default();
        if newest.last().is_none_or(|(_, last, _)| *last < number) {
            newest.push((event, number, id));
        }
    }

    let newest_before = |shard: &str, asked: usize| {
        let all = acked.get(&Name::of(shard)).map_or(&[][..], Vec::as_slice);
        let before = all.partition_point(|(event, ..)| *event < asked);
        before.checked_sub(1).map(|at| all[at])
    };

    for Tip { reader, shard, asked, upto } in &history.probes.firsts_after_latest {
        let (Some(first), Some((_, newest, _))) = (upto, newest_before(shard, *asked)) else {
            continue;
        };
        verdict.check_about(first > newest, || {
            let about = About::place(&Position { shard: Name::of(shard), number: *first });
            let words = format!("{reader} asked for LATEST in {shard} when {newest} was already acked, and got {first}");
            (about.by(Name::of(reader)), words)
        });
    }

    for (Tip { reader, shard, asked, upto }, latest) in history.tips() {
        let newest = newest_before(shard, *asked);
        // When the newest is gone, so are those before it.
        let is_gone = newest.is_some_and(|(.., id)| history.may_have_expired(id, *latest));
        let newest = newest.map(|(_, number, _)| number);
        let could_hide = newest.is_some() && !is_gone;

        verdict.check_if(could_hide, newest <= upto.as_ref() || is_gone, || {
            let told = |number: Option<&SequenceNumber>| {
                number.map_or("nothing".to_owned(), ToString::to_string)
            };
            let place = newest.map(|number| Position { shard: Name::of(shard), number: *number });
            let about = place.as_ref().map_or_else(About::default, About::place);
            let shown = told(upto.as_ref());
            let newest = told(newest);
            let words = format!(
                "{reader} was told that nothing follows {shown} in {shard}, when {newest} was already acked"
            );
            (about.by(Name::of(reader)), words)
        });
    }

    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::promises::liars::Story;

    fn tip(story: &mut Story, asked: usize, upto: Option<u64>) {
        let upto = upto.map(|number| SequenceNumber::parse(&number.to_string()).unwrap());
        story.0.note_tip(Tip { reader: "one", shard: "s".to_owned(), asked, upto });
    }

    #[test]
    fn a_tip_that_hides_what_was_acked_is_a_breach() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        let asked = story.0.moment();
        tip(&mut story, asked, None);
        let verdict = check(&story.0);
        assert_eq!((verdict.checked, verdict.broken), (1, 1));
        assert!(verdict.told[0].contains("nothing follows nothing"), "{verdict}");
    }

    #[test]
    fn what_was_acked_after_the_question_may_be_missing() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("k", "b");
        story.ack(a, 1);
        let asked = story.0.moment();
        story.ack(b, 2);
        tip(&mut story, asked, Some(1));
        assert!(check(&story.0).holds());
        let asked = story.0.moment();
        tip(&mut story, asked, Some(1));
        assert_eq!(check(&story.0).broken, 1);
        tip(&mut story, asked, Some(2));
        assert_eq!(check(&story.0).broken, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pushed_tip_may_lack_only_recent_acks_that_followed_the_subscription() {
        // The second record is acknowledged by the fourth event.
        for (asked, seconds, upto, broken) in
            [(4, 0, "1", 1), (3, 0, "1", 0), (0, 6, "1", 0), (0, 7, "1", 1), (4, 7, "2", 0)]
        {
            let mut story = Story::new();
            story.put_numbers("s", 1..=2);
            tokio::time::advance(Duration::from_secs(seconds)).await;
            story.put_numbers("s", 3..=3);
            let shard = "s".to_owned();
            let upto = SequenceNumber::parse(upto);
            story
                .0
                .note_pushed_tip(Tip { reader: "one", shard, asked, upto }, Duration::from_secs(1));
            assert_eq!(check(&story.0).broken, broken, "asked at {asked}, {seconds} s ago");
        }
    }

    #[test]
    fn latest_begins_after_all_that_was_acked_before_the_question() {
        for (first, broken) in [(1, 1), (2, 1), (3, 0), (4, 0)] {
            let mut story = Story::new();
            let [a, b, c] = ["a", "b", "c"].map(|data| story.send("k", data));
            story.ack(a, 1);
            story.ack(b, 2);
            let asked = story.0.moment();
            story.ack(c, 3);
            let shard = "s".to_owned();
            let upto = Some(SequenceNumber::parse(&first.to_string()).unwrap());
            story.0.note_first_after_latest(Tip { reader: "one", shard, asked, upto });
            let verdict = check(&story.0);
            assert_eq!((verdict.checked, verdict.broken), (1, broken), "{first}: {verdict}");
        }
    }

    #[test]
    fn other_shards_do_not_count_and_an_empty_shard_has_a_tip() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack_in(a, "other", 9);
        let asked = story.0.moment();
        tip(&mut story, asked, None);
        let verdict = check(&story.0);
        assert_eq!((verdict.checked, verdict.broken), (0, 0), "there was nothing to hide");
    }
}
