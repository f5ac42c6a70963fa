//! The manual (README.md and docs/) against the program: links, command lines, settings, and blocks
//! that are run.
//!
//! Every check is shown to fail on a page that is wrong.

#![allow(clippy::print_stdout)]

#[path = "manual/commands.rs"]
mod commands;
#[path = "manual/diary.rs"]
mod diary;
#[path = "manual/figures.rs"]
mod figures;
#[path = "manual/generated.rs"]
mod generated;
#[path = "manual/guarantees.rs"]
mod guarantees;
#[path = "manual/lessons.rs"]
mod lessons;
#[path = "manual/links.rs"]
mod links;
#[path = "manual/page.rs"]
mod page;
#[path = "manual/running.rs"]
mod running;
#[path = "manual/settings.rs"]
mod settings;
#[path = "manual/shell.rs"]
mod shell;
#[path = "manual/your_program.rs"]
mod your_program;

use page::{Page, pages};

/// Looks at every page.
fn check(faults: impl Fn(&Page) -> Vec<String>) {
    let found: Vec<String> = pages().iter().flat_map(faults).collect();
    assert!(found.is_empty(), "{} faults:\n{}", found.len(), found.join("\n"));
}

#[test]
fn links_lead_somewhere() {
    check(links::faults);
}

#[test]
fn files_that_pages_name_exist() {
    check(links::missing_files);
}

#[test]
fn command_lines_parse() {
    check(commands::faults);
}

#[test]
fn commands_in_sentences_parse() {
    check(commands::faults_in_sentences);
}

#[test]
fn scripts_are_accepted_by_bash() {
    check(commands::syntax_faults);
}

#[test]
fn no_page_is_a_diary() {
    check(diary::faults);
}
