//! The test cases of a chaos run: its promises, its expectations, and the run as a whole.

use super::{Case, Outcome};
use crate::plan::promises::{HEALS, PROMISES};
use crate::verdict::{Expectation, Promise, Report};

pub(crate) fn cases(report: &Report) -> Vec<Case> {
    let mut cases = Vec::from_iter(report.promises.iter().map(|it| of_promise(it, report)));
    for (name, _) in PROMISES {
        if cases.iter().all(|case| case.name != name) {
            cases.push(of_unjudged(name, report));
        }
    }
    cases.extend(report.expectations.iter().map(of_expectation));

    // A run also fails for what is no promise, such as a fault that did not hit.
    let has_checked = !report.promises.is_empty() || report.watch.is_some();
    let outcome = if report.is_clean() && has_checked && !report.interrupted {
        Outcome::Passed
    } else if report.is_sound() || report.why_undecided().is_some() {
        Outcome::Error
    } else {
        Outcome::Failed
    };

    let headline = if report.is_clean() && !has_checked {
        "the run checked no record, so it proves nothing: add --watch, or drop --junit".to_owned()
    } else {
        report.conclusion()
    };
    cases.push(Case::of_run(outcome, format!("{headline}\n{report}")));
    cases
}

fn of_promise(promise: &Promise, report: &Report) -> Case {
    let outcome = if promise.holds || report.is_expected(promise) {
        Outcome::Passed
    } else if promise.checked == 0 && report.why_undecided().is_some() {
        Outcome::Skipped
    } else {
        Outcome::Failed
    };
    let details = format!("{}\n{}", report.ruling(promise), promise.told.join("\n"));
    Case { class: "promises", name: promise.promise.to_owned(), outcome, details }
}

fn of_unjudged(name: &str, report: &Report) -> Case {
    let (outcome, details) = match (report.untested.get(name), &report.not_healed) {
        (Some(why), _) => (Outcome::Skipped, why.as_str()),
        _ if name != HEALS => (Outcome::Skipped, "this run checked no records"),
        (None, Some(why)) => (Outcome::Failed, why.as_str()),
        (None, None) => (Outcome::Passed, "the cluster recovered"),
    };
    Case { class: "promises", name: name.to_owned(), outcome, details: details.to_owned() }
}

fn of_expectation(expectation: &Expectation) -> Case {
    let Expectation { name, expected, observed, met } = expectation;
    let outcome = if *met { Outcome::Passed } else { Outcome::Failed };
    let details = format!("expected {expected} ({observed})");
    Case { class: "expectations", name: name.clone(), outcome, details }
}

#[cfg(test)]
mod tests {
    use super::super::Suite;
    use super::*;
    use crate::plan::promises::SURVIVE;
    use crate::run::judge::verdict;

    #[test]
    fn only_a_finished_and_clean_run_is_green_and_text_stays_text() {
        let unchecked = || Report::new(1, Default::default(), Vec::new());
        let clean = || Report { promises: vec![verdict(SURVIVE, 1, vec![]).into()], ..unchecked() };
        let broken = vec![verdict(SURVIVE, 1, vec!["<a \"&\0>".into()]).into()];
        for (report, part) in [
            (clean(), r#"tests="18" failures="0" errors="0" skipped="15""#),
            (clean(), r#"classname="chaos.mine.run" name="the run passes" time="0."#),
            (unchecked(), r#"failures="0" errors="1""#),
            (unchecked(), r#"<error message="the run checked no record"#),
            (Report { interrupted: true, ..clean() }, r#"failures="0" errors="1""#),
            (Report { inconclusive: Some("out".into()), ..clean() }, r#"failures="0" errors="1""#),
            (Report { failures: vec!["no hit".into()], ..clean() }, r#"failures="1""#),
            (Report { not_healed: Some("down".into()), ..clean() }, r#"failures="2""#),
            (Report { promises: broken, ..clean() }, "&lt;a &quot;&amp; &gt;</failure>"),
        ] {
            let xml = Suite::new("unused".as_ref(), "chaos.mine").xml(&cases(&report));
            assert!(xml.contains(part), "{part} is not in {xml}");
        }
    }
}
