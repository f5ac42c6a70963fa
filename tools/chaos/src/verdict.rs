//! The result of a run. The files in `verdict/` judge a run, and fill it in.
//!
//! Invariant: a run is clean only if the promises about records were tested, every tested promise
//! held, every expectation was met, every fault hit, and the cluster recovered.

mod availability;
mod conditions;
mod expectations;
mod judgement;
mod slow_periods;
mod starvation;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use tristream_checker::history::History;
use tristream_checker::losses::Losses;
use tristream_checker::promises::Verdict;
use tristream_checker::recording::{Case, Ruling, Story};
use tristream_checker::report::Costs;
use tristream_client::domain::Durability;
use tristream_client::recording::Finding;

use crate::plan::fault::Action;
use crate::plan::promises::{DURABLE, HEALS, SERVES, SURVIVE};
use crate::run::fault_window::Injected;
use crate::run::observations::{Death, Foreign};
use crate::run::overload::Throughput;
use crate::run::tally::Findings;

pub(crate) use judgement::Evidence;

/// The faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    /// How many were injected.
    pub inflicted: u64,
    /// How many of them hit.
    pub hit: u64,
}

/// What one promise says of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Promise {
    /// Its name.
    pub promise: &'static str,
    /// Whether it holds, and the run could have broken it.
    pub holds: bool,
    /// Facts compared.
    pub checked: u64,
    /// The first violations.
    pub told: Vec<String>,
}

impl From<Verdict> for Promise {
    fn from(verdict: Verdict) -> Promise {
        let promise = verdict.promise;
        let holds = verdict.holds();
        Promise { promise, holds, checked: verdict.checked, told: verdict.told }
    }
}

impl From<&Case> for Promise {
    fn from(case: &Case) -> Promise {
        let breaches = case.stories.iter().map(|story| story.what.clone());
        Promise {
            promise: case.promise,
            holds: case.ruling == Ruling::Held,
            checked: if case.ruling == Ruling::NotApplicable { 0 } else { case.checked },
            told: breaches.chain(case.note.clone()).collect(),
        }
    }
}

/// One expectation, and what happened.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Expectation {
    /// The same in every run of a script, whichever node led and when.
    #[serde(skip)]
    pub(crate) name: String,
    pub(crate) expected: String,
    pub(crate) observed: String,
    pub(crate) met: bool,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// How long faults came.
    pub storm_ms: u128,
    /// Whether a signal ended them early.
    pub interrupted: bool,
    /// Faults by kind.
    pub faults: BTreeMap<Action, Count>,
    /// Faults by time.
    pub events: Vec<Injected>,
    /// Splits and merges that were completed.
    pub reshards: usize,
    /// Records acknowledged.
    pub acked: usize,
    /// Attempts of unknown outcome.
    pub unknown: usize,
    /// Calls of which a client saw an error.
    pub errors: usize,
    /// The longest time without any acknowledgment.
    pub silence_ms: u128,
    /// Why the cluster did not recover after the faults, if it did not.
    pub not_healed: Option<String>,
    /// Other failures: a fault did not hit, a node did not return, or a reader got a wrong
    /// response.
    pub failures: Vec<String>,
    /// The promises; none in a run without load.
    pub promises: Vec<Promise>,
    /// The first violations of each broken promise, with what was recorded about them.
    pub stories: BTreeMap<&'static str, Vec<Story>>,
    /// The level of durability, and the acknowledged records that are gone.
    pub losses: Losses,
    /// Where the recording is.
    pub history: Option<PathBuf>,
    /// Where the HTML report is.
    pub report: Option<PathBuf>,
    /// By broken promise: how many records its violations name, and how many of its checks failed.
    pub(crate) affected_records: BTreeMap<&'static str, usize>,
    pub(crate) failed_checks: BTreeMap<&'static str, u64>,
    /// The promises that were not tested, each with the reason.
    pub(crate) untested: BTreeMap<&'static str, String>,
    /// The longest wait of any client, and the calls that failed, except at unhealthy nodes.
    pub(crate) wait_ms: Option<u64>,
    pub(crate) failed_calls: Option<u64>,
    /// The figures of the HTML report; `None` in a run without load.
    pub(crate) costs: Option<Costs>,
    pub(crate) expectations: Vec<Expectation>,
    /// The promises that the script expects to be broken.
    #[serde(skip)]
    pub(crate) expected_breaches: Vec<String>,
    pub(crate) foreign_faults: Vec<Foreign>,
    pub(crate) deaths: Vec<Death>,
    /// The URL of the endpoint, if only its clients waited too long.
    pub(crate) suspect_endpoint: Option<String>,
    pub(crate) watch: Option<Findings>,
    pub(crate) load_only: bool,
    /// Set if the user has shaped the load.
    pub(crate) load: Option<Throughput>,
    /// Why a promise about time has no verdict, if the cluster was too slow even without faults.
    pub(crate) starved: Option<String>,
    /// In how many the run was checked.
    pub(crate) rounds: usize,
    /// Why the user's faults kept the run from completing its checks.
    pub(crate) inconclusive: Option<String>,
}

impl Report {
    pub(crate) fn new(seed: u64, durability: Durability, events: Vec<Injected>) -> Report {
        let mut faults = BTreeMap::<Action, Count>::new();
        let mut failures = Vec::new();
        for Injected { kind, hit, what, interrupted, .. } in &events {
            let count = faults.entry(*kind).or_default();
            count.inflicted += 1;
            count.hit += u64::from(*hit);
            failures.extend(
                (!hit && !interrupted)
                    .then(|| format!("\"{what}\" had no effect, and tested nothing")),
            );
        }

        Report {
            seed,
            storm_ms: 0,
            interrupted: false,
            faults,
            events,
            reshards: 0,
            acked: 0,
            unknown: 0,
            errors: 0,
            silence_ms: 0,
            not_healed: None,
            failures,
            promises: Vec::new(),
            stories: BTreeMap::new(),
            losses: Losses::of(&History::new(), durability),
            history: None,
            report: None,
            affected_records: BTreeMap::new(),
            failed_checks: BTreeMap::new(),
            untested: BTreeMap::new(),
            wait_ms: None,
            failed_calls: None,
            costs: None,
            expectations: Vec::new(),
            expected_breaches: Vec::new(),
            foreign_faults: Vec::new(),
            deaths: Vec::new(),
            suspect_endpoint: None,
            watch: None,
            load_only: false,
            load: None,
            starved: None,
            rounds: 0,
            inconclusive: None,
        }
    }

    /// Notes how much of a promise is broken.
    pub(crate) fn note_extent(&mut self, promise: &'static str, finding: &Finding) {
        if finding.broken > 0 {
            self.affected_records.insert(promise, finding.affected());
            self.failed_checks.insert(promise, finding.broken);
        }
    }

    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.overload().is_none() && self.is_sound()
    }

    /// Why the cluster did not carry the load, if it did not.
    pub(crate) fn overload(&self) -> Option<&str> {
        let behind = self.load.as_ref().and_then(|load| load.overload.as_deref());
        behind.or(self.starved.as_deref())
    }

    /// Whether nothing is wrong, apart from an overload.
    pub(crate) fn is_sound(&self) -> bool {
        self.promises.iter().all(|promise| promise.holds || self.is_expected(promise))
            && self.inconclusive.is_none()
            && !self.has_failed()
            && !self.has_unmet_expectation()
            && !self.has_unexplained_violation()
    }

    /// Whether records were lost as the level allows, and nothing else is wrong.
    pub fn has_only_lost(&self) -> bool {
        self.losses.lost > 0 && !self.has_unexplained_violation() && !self.has_failed()
    }

    /// Why there is no verdict, unless something was found wrong all the same.
    pub(crate) fn why_undecided(&self) -> Option<&str> {
        let is_decided = !self.failed_checks.is_empty() || self.has_failed();
        if is_decided { None } else { self.inconclusive.as_deref() }
    }

    /// The user's faults in a run of `--load-only`, without the harmless ones.
    pub(crate) fn outages(&self) -> impl Iterator<Item = &Foreign> {
        self.foreign_faults.iter().filter(|it| self.load_only && !it.zones.is_empty())
    }

    pub(crate) fn has_unmet_expectation(&self) -> bool {
        self.expectations.iter().any(|expectation| !expectation.met)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.not_healed.is_some() || !self.failures.is_empty()
    }

    pub(crate) fn has_unexplained_violation(&self) -> bool {
        self.unexplained().next().is_some()
            || self.watch.as_ref().is_some_and(|it| !it.disagreements.is_empty())
    }

    /// Whether the run's stream may show a violation. One that only kept clients waiting does not.
    pub(crate) fn has_evidence(&self) -> bool {
        self.unexplained().any(|promise| ![HEALS, SERVES].contains(&promise))
    }

    /// The broken promises that the level of durability does not explain.
    fn unexplained(&self) -> impl Iterator<Item = &'static str> {
        let broken = self.promises.iter().filter(|it| !it.holds && it.checked > 0);
        let unexpected = broken.filter(|promise| !self.is_expected(promise));
        unexpected.map(|promise| promise.promise).filter(|name| !self.is_explained(name))
    }

    /// Whether the promise is broken as the script expects. A loss in a power loss breaks two.
    pub(crate) fn is_expected(&self, promise: &Promise) -> bool {
        let is_named = |name: &str| self.expected_breaches.iter().any(|it| it == name);
        let is_broken = !promise.holds && promise.checked > 0;
        is_broken && (is_named(promise.promise) || promise.promise == DURABLE && is_named(SURVIVE))
    }

    /// Whether the promise is broken by losses that the level allows.
    pub(crate) fn is_explained(&self, promise: &str) -> bool {
        self.losses.explain(if promise == DURABLE { SURVIVE } else { promise })
    }
}
