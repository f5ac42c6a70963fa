//! Every record that was read was sent, under its key, and no place was acknowledged for two
//! records.

use super::{About, Verdict, contents};
use crate::history::{Fact, History, RecordId};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("no_phantom_records");
    // By place.
    let mut acked: Vec<Option<RecordId>> = vec![None; history.positions().len()];

    for fact in history.facts() {
        match fact {
            Fact::Acked(id, place) => {
                let other = *acked[place.index()].get_or_insert(id);
                // Acknowledgements can break the promise, but only reads can show that it holds.
                verdict.check_if(false, other == id, || {
                    let position = &history[place];
                    let about = About { records: vec![other, id], ..About::place(position) };
                    (about, format!("{position} was acked for two records"))
                });
            }
            Fact::Read(reader, seen) => {
                let known = history.record_of(seen).is_some_and(|id| history.is_intact(seen, id));
                verdict.check_about(known, || {
                    let position = history.position(seen);
                    let what = contents(history, seen);
                    let mut words =
                        format!("{reader} read {what} at {position}: no client sent it");
                    if history.has_forgotten() {
                        words += ", or it repeats a record of an earlier round";
                    }
                    (About::place(position).by(reader), words)
                });
            }
            _ => {}
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::liars::Story;
    use super::*;

    #[test]
    fn an_invented_record_is_noticed() {
        let mut story = Story::new();
        story.read_all("one", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_record_under_another_key_is_noticed() {
        let mut story = Story::new();
        story.send("k", "a");
        story.read_all("one", &[(1, "j", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_place_acked_twice_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("k", "b");
        story.ack(a, 1);
        story.ack(b, 1);
        assert_eq!(check(&story.0).broken, 1);
    }
}
