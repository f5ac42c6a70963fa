//! The test cases of `verify` and `trial`: the cluster's promises, and the application's mistakes.

use tristream_checker::recording::trial::{Coverage, Status, Trial};
use tristream_checker::recording::{self, Judgement, Ruling};

use super::{Case, Outcome};
use crate::output::story_in_words;

pub(crate) fn cases(judged: &Judgement, trial: Option<&Trial>) -> Vec<Case> {
    let mut cases = Vec::from_iter(judged.promises.iter().map(of_promise));
    if let Some(trial) = trial {
        cases.extend(trial.coverage.iter().map(|coverage| of_mistake(coverage, trial)));
    }
    cases
}

fn of_promise(promise: &recording::Case) -> Case {
    let (outcome, details) = match promise.ruling {
        Ruling::Held => (Outcome::Passed, format!("held: {} checked", promise.checked)),
        Ruling::NotApplicable => (Outcome::Skipped, promise.note.clone().unwrap_or_default()),
        Ruling::Broken => {
            let lines = Vec::from_iter(promise.stories.iter().flat_map(story_in_words));
            (Outcome::Failed, lines.join("\n").trim_start().to_owned())
        }
    };
    Case { class: "promises", name: promise.promise.to_owned(), outcome, details }
}

fn of_mistake(coverage: &Coverage, trial: &Trial) -> Case {
    let outcome = match coverage.status {
        Status::Found => Outcome::Failed,
        Status::Tested => Outcome::Passed,
        Status::Allowed | Status::NotTested => Outcome::Skipped,
    };

    let made = trial.mistakes.iter().chain(&trial.allowed).find(|it| it.name == coverage.name);
    let details = match made {
        Some(it) if coverage.status == Status::Allowed => format!("allowed: {} found", it.count),
        Some(it) => format!("{}: {} found\n{}\n{}", it.title, it.count, it.first, it.remedy),
        None => coverage.reason.to_owned(),
    };
    Case { class: "mistakes", name: coverage.name.to_owned(), outcome, details }
}
