//! After a recovery from a lost majority, the promises hold for every record that a survivor had,
//! and the number of a lost record is not given out again.
//!
//! A survivor cannot tell which of its last entries were committed, so it keeps them all. If the
//! lost nodes had replaced them, readers may have passed their places, and lost records may have
//! had the same numbers. Such records were never acknowledged, and are not judged.

use std::collections::{BTreeMap, BTreeSet};

use super::{About, Verdict, acks_are_durable};
use crate::history::{Fact, History};

/// A batch may lose its last records, and the tables may fall back.
const NOT_MADE: [&str; 2] = ["batches_repeat_whole", "old_epochs_are_fenced"];

/// What `judge` says of a history without the records that its recovery was allowed to lose.
pub fn verdicts(history: &mut History, judge: fn(&History) -> Vec<Verdict>) -> Vec<Verdict> {
    let acked: BTreeSet<_> = history.acks().collect();
    let mut unique = Verdict::new("no_phantom_records");
    let mut hidden = Vec::new();
    let mut named = BTreeMap::new();
    for (event, fact) in history.facts().enumerate() {
        let (id, at) = match fact {
            Fact::Acked(id, place) => (id, &history[place]),
            Fact::Read(_, seen) if let Some(id) = history.record_of(seen) => {
                (id, history.position(seen))
            }
            _ => continue,
        };
        let is_revived = history.is_revived(id, at) && !acked.contains(&(id, at));
        hidden.extend((is_revived || history.is_lost(id, at)).then_some(event));
        unique.check_about(is_revived || *named.entry(at).or_insert(id) == id, || {
            (About::record(id).at(at), format!("{at} names two records"))
        });
    }
    let mut verdicts = history.doubting(&hidden, judge);
    verdicts.retain(|verdict| !NOT_MADE.contains(&verdict.promise));
    // These two hold for the lost records too.
    verdicts
        .extend([unique, acks_are_durable::check(history)].into_iter().filter(|it| it.broken > 0));
    verdicts
}

#[cfg(test)]
mod tests {
    use tristream_client::domain::{self, RecordPosition, ShardId};

    use super::*;
    use crate::history::Event;
    use crate::history::{Position, Recovery, SequenceNumber};
    use crate::promises::acked_records_survive;

    /// Whether an acknowledged record that `az-a` and `az-b` had may be missing. `az-d` had another
    /// attempt of its put.
    fn may_be_missing(survivor: &'static str, is_announced: bool) -> bool {
        let shard = ShardId::from(0);
        let number =
            domain::SequenceNumber { creation_second: 1, shard, counter: 1, record_second: 1 };
        let shard = shard.to_string();
        let number = SequenceNumber::parse(&number.to_string()).unwrap();
        let mut history = History::new();
        let id = history.intend(None, "a");
        for (zone, second) in [("az-a", 1), ("az-b", 1), ("az-d", 2)] {
            history.note_copy_second(zone, id, RecordPosition::from_counter(1), second);
            history.note_copy(zone, id, RecordPosition::from_counter(1));
        }
        history.push(Event::Acked(id, Position { shard: shard.as_str().into(), number }));
        history.push(Event::ReadAll("reader", shard.clone()));
        let recovery =
            history.recovery.insert(Recovery::new(1, [(shard.clone(), vec![survivor])].into()));
        recovery.announced.extend(is_announced.then_some(shard));
        verdicts(&mut history, |it| vec![acked_records_survive::check(it)])
            .iter()
            .all(|it| it.broken == 0)
    }

    #[test]
    fn only_an_announced_loss_of_what_no_survivor_had_is_excused() {
        assert!(may_be_missing("az-c", true));
        assert!(may_be_missing("az-d", true));
        assert!(!may_be_missing("az-b", true));
        assert!(!may_be_missing("az-c", false));
    }
}
