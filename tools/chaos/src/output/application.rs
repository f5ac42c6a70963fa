//! The verdict on recordings as a terminal shows it: the cluster's promises, and the application's
//! mistakes.

use tristream_checker::promises::extent;
use tristream_checker::recording::trial::{Coverage, Mistake, Status, Trial};
use tristream_checker::recording::{Case, Judgement, Ruling};
use tristream_cli::screen;

use crate::output::story_in_words;

pub(crate) fn promises_in_words(judged: &Judgement) -> String {
    let Judgement { stream, sent, acked, unknown, foreign, torn_lines, promises, .. } = judged;
    let mut lines = vec![format!(
        "stream {stream}: {sent} records sent, {acked} acked, {unknown} outcomes unknown"
    )];
    if *foreign > 0 {
        lines.push(format!("{foreign} places have records that are in no recording"));
    }
    if *torn_lines > 0 {
        lines.push(format!("{torn_lines} half lines of killed recorders were left out"));
    }
    lines.push("\nthe cluster's promises:".to_owned());
    for (case, finding) in promises.iter().zip(&judged.findings) {
        lines.extend(case_in_words(case, finding.affected()));
    }
    lines.join("\n")
}

/// Only the mistakes that were made.
pub(crate) fn mistakes_in_words(trial: &Trial) -> String {
    let mut lines = counts(trial);
    lines.extend(trial.allowed.iter().map(allowed));
    lines.extend(trial.mistakes.iter().map(made));
    lines.join("\n")
}

/// All mistakes, also those that were only tested or not even that.
pub(crate) fn coverage_in_words(trial: &Trial) -> String {
    let mut lines = counts(trial);
    for (status, word) in [(Status::Tested, "tested"), (Status::NotTested, "not tested")] {
        for Coverage { name, reason, .. } in trial.coverage.iter().filter(|it| it.status == status)
        {
            lines.push(format!("{name:<24}{word:<16}{reason}"));
        }
    }
    lines.extend(trial.allowed.iter().map(allowed));
    lines.extend(trial.mistakes.iter().map(made));
    lines.join("\n")
}

fn counts(trial: &Trial) -> Vec<String> {
    let Trial { ordered, processed, unreached, unreached_shards, .. } = trial;
    let mut lines = vec![format!(
        "application: {ordered} puts checked for order, {processed} records processed, \
         {unreached} not reached"
    )];
    for shard in unreached_shards {
        lines.push(format!("    unfinished: {}", screen::harmless(shard)));
    }
    lines
}

fn allowed(Mistake { name, count, .. }: &Mistake) -> String {
    format!("{name:<24}{:<16}{count} found", "allowed")
}

fn made(Mistake { name, undecided, count, first, remedy, .. }: &Mistake) -> String {
    let ruling = if *undecided { "UNDECIDED" } else { "MISTAKE" };
    let first = screen::harmless(first);
    format!("{name:<24}{ruling:<16}{count} found\n    {first}\n    remedy: {remedy}")
}

fn case_in_words(case: &Case, records: usize) -> Vec<String> {
    let Case { promise, ruling, checked, broken, note, stories } = case;
    let what = match ruling {
        Ruling::Held => format!("held            {checked} checked"),
        Ruling::Broken => format!("BROKEN          {}", extent(records, *broken, *checked)),
        Ruling::NotApplicable => "not applicable ".to_owned(),
    };
    let note = note.as_ref().map(|note| match ruling {
        Ruling::NotApplicable => format!(" {note}"),
        _ => format!("; {note}"),
    });
    let mut lines = vec![format!("{promise:<24}{what}{}", note.unwrap_or_default())];
    lines.extend(stories.iter().flat_map(story_in_words));
    lines
}
