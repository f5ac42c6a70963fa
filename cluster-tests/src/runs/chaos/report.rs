//! The report of a chaos run, and when it counts as clean.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use tristream_checker::losses::Losses;
use tristream_checker::recording::{Case, Ruling, Story};

use super::schedule::Kind;
use crate::runs::scenario::Promise;

/// The faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    /// How many were inflicted.
    pub inflicted: u64,
    /// How many of them hit: a process died or stood still, a message was held or lost.
    pub hit: u64,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// How long faults came.
    pub storm_ms: u128,
    /// Faults by kind.
    pub faults: BTreeMap<Kind, Count>,
    /// Splits and merges that came to their end.
    pub reshards: usize,
    /// Records acked.
    pub acked: usize,
    /// Attempts of unknown outcome.
    pub unknown: usize,
    /// Calls of which a client saw an error.
    pub errors: usize,
    /// Longest time without any ack.
    pub silence_ms: u128,
    /// Why the cluster did not recover after the faults, if it did not.
    pub not_healed: Option<String>,
    /// Other failures since the first fault: a node did not serve again, a reader got a wrong answer, the time was over.
    pub failures: Vec<String>,
    /// The promises.
    pub promises: Vec<Promise>,
    /// The first breaches of each broken promise, with what was recorded about them.
    pub stories: BTreeMap<&'static str, Vec<Story>>,
    /// The level of durability, and the acked records that are gone.
    pub losses: Losses,
    /// Where the history is.
    pub history: Option<PathBuf>,
}

impl Report {
    /// Whether no promise is broken, the cluster healed, nothing else failed, and every kind of fault hit.
    pub fn is_clean(&self) -> bool {
        self.promises.iter().all(|promise| promise.holds)
            && self.not_healed.is_none()
            && self.failures.is_empty()
            && self.missing().is_empty()
    }

    /// Whether records were lost as the level allows, and the cluster did nothing else wrong.
    pub fn has_only_lost(&self) -> bool {
        let is_right = |it: &Promise| it.holds || self.losses.explain(it.promise);
        self.losses.lost > 0
            && self.promises.iter().all(is_right)
            && self.not_healed.is_none()
            && self.failures.is_empty()
    }

    /// A promise as a recording of the run shows it.
    pub(super) fn promise(case: &Case) -> Promise {
        let shown = case.ruling != Ruling::NotApplicable;
        let breaches = case.stories.iter().map(|story| story.what.clone());
        Promise {
            promise: case.promise,
            holds: case.ruling == Ruling::Held,
            checked: if shown { case.checked } else { 0 },
            told: breaches.chain(case.note.clone()).collect(),
        }
    }

    /// Kinds of faults that never hit: they were not tested.
    pub fn missing(&self) -> Vec<Kind> {
        let hit = |kind: &Kind| self.faults.get(kind).is_some_and(|count| count.hit > 0);
        Kind::ALL.into_iter().filter(|kind| !hit(kind)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(faults: BTreeMap<Kind, Count>) -> Report {
        let holds = Promise { promise: "p", holds: true, checked: 1, told: vec![] };
        Report {
            seed: 1,
            storm_ms: 1,
            faults,
            reshards: 1,
            acked: 1,
            unknown: 0,
            errors: 0,
            silence_ms: 0,
            not_healed: None,
            failures: vec![],
            promises: vec![holds],
            stories: BTreeMap::new(),
            losses: Losses::of(&Default::default(), Default::default()),
            history: None,
        }
    }

    #[test]
    fn a_run_is_clean_only_if_all_holds_and_all_was_tried() {
        let all: BTreeMap<Kind, Count> =
            Kind::ALL.into_iter().map(|kind| (kind, Count { inflicted: 2, hit: 1 })).collect();
        let clean = report(all.clone());
        assert!(clean.is_clean());
        let mut broken = clean.clone();
        broken.promises[0].holds = false;
        assert!(!broken.is_clean());
        let sick = Report { not_healed: Some("no acks".to_owned()), ..clean.clone() };
        assert!(!sick.is_clean());
        let late = Report { failures: vec!["not over".to_owned()], ..clean.clone() };
        assert!(!late.is_clean());
        for kind in Kind::ALL {
            let mut some = all.clone();
            some.insert(kind, Count { inflicted: 5, hit: 0 });
            assert_eq!(report(some.clone()).missing(), [kind]);
            some.remove(&kind);
            assert!(!report(some).is_clean(), "{kind:?} never came");
        }
    }

    #[test]
    fn what_a_recording_does_not_show_neither_holds_nor_is_checked() {
        let case = |ruling| Case {
            promise: "p",
            ruling,
            checked: 7,
            broken: 0,
            note: Some("why".to_owned()),
            stories: vec![],
        };
        for (ruling, holds, checked) in
            [(Ruling::Held, true, 7), (Ruling::Broken, false, 7), (Ruling::NotApplicable, false, 0)]
        {
            let promise = Report::promise(&case(ruling));
            assert_eq!((promise.holds, promise.checked), (holds, checked), "{ruling:?}");
            assert_eq!(promise.told, ["why"]);
        }
    }
}
