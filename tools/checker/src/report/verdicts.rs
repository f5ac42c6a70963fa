//! The ruling on each promise, from the judgement of a recording and from what its run found.
//!
//! Invariants: what was not tested is never shown as held; a run that has judged itself is shown as
//! it judged, but its word does not hide a breach in a recording that it shares with other
//! commands. Must not check a promise.

use serde::Serialize;
use tristream_client::recording::{Finding, Note};

use super::Timeline;
use super::head::Head;
use super::story::Step;
use super::window::Accused;
use super::wording::{
    DURABLE, EXPECTATIONS, OCCASIONAL, PROMISES, SURVIVE, Words, counted, how_to_test, listed,
};
use crate::history::Name;
use crate::recording::trial::Trial;
use crate::recording::{Judgement, Ruling};

#[derive(Debug, Serialize)]
pub(super) struct Promise {
    pub(super) promise: &'static str,
    pub(super) name: &'static str,
    pub(super) ruling: Ruling,
    /// What was checked, or why nothing was.
    evidence: String,
    /// How it is broken.
    pub(super) damage: Option<String>,
    /// The first breach, in the words of the check.
    breach: Option<String>,
    pub(super) story: Vec<Step>,
    #[serde(skip)]
    pub(super) finding: Finding,
}

impl Promise {
    pub(super) fn is_broken(&self) -> bool {
        self.ruling == Ruling::Broken
    }

    pub(super) fn is_loss(&self) -> bool {
        self.promise == SURVIVE && self.is_broken()
    }

    fn new(words: &Words, finding: &Finding, note: Option<&str>) -> Promise {
        let ruling = match (finding.broken, finding.checked) {
            (0, 0) => Ruling::NotApplicable,
            (0, _) => Ruling::Held,
            _ => Ruling::Broken,
        };
        let mut checked = counted(finding.checked, words.checked);
        if ruling == Ruling::Broken {
            checked += &format!("; {}", counted(finding.broken, "failed"));
        }
        let evidence = match (ruling, note) {
            (Ruling::NotApplicable, note) => {
                note.unwrap_or("nothing happened that could break it").to_owned()
            }
            (_, None) => checked,
            (_, Some(note)) => format!("{checked}; {note}"),
        };
        // Several readers miss the same record.
        let records = (words.promise == SURVIVE).then_some(finding.affected() as u64);
        let count = records.filter(|records| *records > 0).unwrap_or(finding.broken);
        Promise {
            promise: words.promise,
            name: words.name,
            ruling,
            evidence,
            damage: (ruling == Ruling::Broken).then(|| counted(count, words.broken)),
            breach: finding.breach.as_ref().map(|breach| breach.what.clone()),
            story: Vec::new(),
            finding: finding.clone(),
        }
    }
}

/// All promises: the broken ones first, those that were not tested last.
pub(super) fn of(run: &Timeline<'_>, judgement: &Judgement) -> Vec<Promise> {
    let expires = run.runs().any(|run| run.expires);
    // A run that has counted its losses has judged the other promises apart from them.
    let has_lost = run.notes().any(|(_, _, note)| matches!(note, Note::Lost(_)));
    let noted = run.notes().filter_map(|(_, _, note)| match note {
        Note::Judged(finding) => Some(finding),
        _ => None,
    });
    let noted: Vec<&Finding> = noted.collect();

    let nothing = Finding::default();
    let knows_best = expires || has_lost || run.runs().count() == 1;
    let own = |words: &Words| noted.iter().find(|finding| finding.promise == words.promise);

    let rule = |words: &Words| {
        let mut cases = judgement.promises.iter().zip(&judgement.findings);
        let case = cases.find(|(case, _)| case.promise == words.promise);
        let is_broken = case.is_some_and(|(case, _)| case.ruling == Ruling::Broken);
        let advice = Some(how_to_test(words.promise));
        match (own(words), case) {
            (Some(own), _) if knows_best || own.broken > 0 || !is_broken => {
                let needs_advice = own.checked == 0 && words.promise == DURABLE;
                Promise::new(words, own, if needs_advice { advice } else { None })
            }
            (_, Some((case, finding))) => {
                let shown = if case.ruling == Ruling::NotApplicable { &nothing } else { finding };
                Promise::new(words, shown, case.note.as_deref())
            }
            (_, None) => Promise::new(words, &nothing, advice),
        }
    };

    let is_judged = |words: &Words| judgement.promises.iter().any(|it| it.promise == words.promise);
    let occasional = OCCASIONAL.iter().filter(|words| own(words).is_some() || is_judged(words));
    let mut promises: Vec<Promise> = PROMISES.iter().chain(occasional).map(rule).collect();
    promises.sort_by_key(|promise| (!promise.is_broken(), promise.ruling != Ruling::Held));
    promises
}

/// The records to mark, by sender and number. Early acks are marked only if no other record is:
/// they would hide those.
pub(super) fn accused(promises: &[Promise]) -> Accused {
    let of = |early: bool| -> Accused {
        let chosen = promises.iter().filter(|promise| (promise.promise == DURABLE) == early);
        let records = chosen.flat_map(|promise| &promise.finding.records);
        records.map(|name| (Name::of(&name.by), name.record)).collect()
    };
    Some(of(false)).filter(|records| !records.is_empty()).unwrap_or_else(|| of(true))
}

/// Who is at fault in the run of an application. `of_cluster` is the [`sentence`] about the cluster
/// alone.
pub(super) fn blame(trial: &Trial, promises: &[Promise], of_cluster: &str) -> String {
    let [certain, undecided] = [false, true].map(|undecided| {
        let chosen = trial.mistakes.iter().filter(|it| it.undecided == undecided);
        listed(&Vec::from_iter(chosen.map(|it| it.title[..1].to_lowercase() + &it.title[1..])))
    });
    let is_read_back = promises.iter().any(|it| it.promise == SURVIVE && it.ruling == Ruling::Held);
    match (promises.iter().any(Promise::is_broken), !certain.is_empty()) {
        (true, true) => format!("The cluster and the application are both at fault. {of_cluster}"),
        (true, false) => format!("The cluster is at fault. {of_cluster}"),
        (_, true) if is_read_back => {
            format!("The application is at fault, not the cluster: {certain}.")
        }
        (_, true) => format!("The application is at fault: {certain}."),
        _ if !undecided.is_empty() => format!("Undecided: {undecided}."),
        _ if !trial.unfinished.is_empty() => {
            format!("Inconclusive: {}. {of_cluster}", listed(&trial.unfinished))
        }
        _ if trial.ordered + trial.processed == 0 => {
            format!("The application did nothing that could be checked. {of_cluster}")
        }
        _ if trial.unreached > 0 => {
            let left = counted(trial.unreached as u64, "[record|records]");
            format!(
                "No mistake was found, but the application has yet to process {left}. {of_cluster}"
            )
        }
        _ => format!("No mistake was found in the application. {of_cluster}"),
    }
}

/// How the run went.
pub(super) fn sentence(promises: &[Promise], head: &Head, faults: usize) -> String {
    /// Broken promises that the sentence spells out.
    const NAMED_MAX: usize = 2;
    let of_cluster = promises.iter().filter(|promise| promise.promise != EXPECTATIONS);
    let damage = Vec::from_iter(of_cluster.filter_map(|promise| promise.damage.clone()));
    if !damage.is_empty() {
        let broken = counted(damage.len() as u64, "[promise is|promises are] broken");
        let more = if damage.len() > NAMED_MAX { ", and more" } else { "" };
        return format!("{broken}: {}{more}.", damage[..damage.len().min(NAMED_MAX)].join(", "));
    }
    if matches!(&head.failures[..], [only] if only.starts_with("inconclusive: ")) {
        return "The run is inconclusive, and no client saw a promise broken.".to_owned();
    }
    if matches!(&head.failures[..], [only] if only.starts_with("overloaded: ")) {
        return "The cluster was overloaded, and no client saw a promise broken.".to_owned();
    }
    if !head.failures.is_empty() {
        return "The run failed, though no client saw a promise broken.".to_owned();
    }
    if promises.iter().any(Promise::is_broken) {
        return "An expectation of the scenario was not met, though no promise is broken.".into();
    }

    let mut acked = counted(head.acked as u64, "[record was|records were] acked");
    if faults > 0 {
        acked = format!("{acked} through {}", counted(faults as u64, "[fault|faults]"));
    }
    let held = |name| promises.iter().any(|one| one.promise == name && one.ruling == Ruling::Held);
    if !held(SURVIVE) {
        return format!("Not proven: {acked}, but none was read back.");
    }
    let harms =
        [(SURVIVE, "lost"), ("nothing_stored_twice", "doubled"), ("order_per_key", "out of order")];
    let harms: Vec<String> =
        harms.into_iter().filter(|(name, _)| held(name)).map(|(_, harm)| harm.into()).collect();
    let harms = listed(&harms).replace(" and ", " or ");
    format!("Every tested promise held: {acked}, and none was found {harms}.")
}
