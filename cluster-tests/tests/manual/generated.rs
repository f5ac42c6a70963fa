//! The parts of the manual and of the console that are generated from the code are current.
//!
//! With `TRISTREAM_GENERATE=1`, these tests write them.

use std::collections::BTreeMap;
use std::fs;

use clap::{Arg, Command};
use serde_json::{Value, json};
use tristream_cluster_tests::clusters::binary::workspace_root;
use tristream_faults::script::Script;
use tristream_faults::{Kind, Parameter, Scope, Unit};

use super::page::{pages, read};

/// Compares the lines between the two markers of a file with `expected`.
fn assert_current(path: &str, expected: &[String]) {
    let text = read(path);
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    let marker = |word| lines.iter().position(|line| line.contains(word)).expect("a marker");
    let range = marker("begin generated") + 1..marker("end generated");
    if lines[range.clone()] == *expected {
        return;
    }

    assert!(
        std::env::var_os("TRISTREAM_GENERATE").is_some(),
        "{path} is outdated: run TRISTREAM_GENERATE=1 cargo test --workspace --test manual generated"
    );
    lines.splice(range, expected.iter().cloned());
    fs::write(workspace_root().join(path), lines.join("\n") + "\n").expect("written");
}

fn table(heads: &[&str]) -> Vec<String> {
    vec![format!("| {} |", heads.join(" | ")), format!("|{}", "---|".repeat(heads.len()))]
}

fn described(Parameter { member, flag, unit, bounds, default, .. }: &Parameter) -> String {
    let bounds = match unit {
        Unit::Percent => "up to 1".to_owned(),
        _ => format!("{} to {}", bounds.start(), bounds.end()),
    };
    let default = default.map(|value| format!(", by default {}", unit.json(value)));
    format!("`--{flag}` or `{member}`: {bounds}{}", default.unwrap_or_default())
}

#[test]
fn the_table_of_faults_is_current() {
    let mut lines = table(&["Fault", "Acts on", "Effect", "Parameters"]);
    for kind in Kind::ALL {
        let spec = kind.spec();
        let scope = match spec.scope {
            Scope::Links => "links",
            Scope::Node => "nodes",
            Scope::Archive => "the archive",
            Scope::Calls => "calls",
        };
        let parameters = Vec::from_iter(spec.parameters.iter().map(described)).join("; ");
        lines.push(format!("| `{kind}` | {scope} | {}. | {parameters} |", spec.summary));
    }
    assert_current("docs/reference/faults.md", &lines);
}

#[test]
fn the_counts_of_a_call_are_current() {
    let recorded: Vec<Value> = serde_json::from_str(&read("cluster-tests/cost.json")).unwrap();
    let calls = [
        ("concurrent-4", "PutRecord, 256 at a time", 4),
        ("put-record", "PutRecord, alone", 32),
        ("put-record-read", "PutRecord, alone, with readers at every node", 32),
        ("put-records", "PutRecords of 500", 32),
        ("small-records", "PutRecords of 500 records of 100 bytes", 4),
        ("empty-poll", "GetRecords that finds nothing", 32),
    ];

    let heads =
        ["Call", "Shards", "Thousands of instructions", "Allocations", "Messages between nodes"];
    let mut lines = table(&heads);
    for (workload, call, shards) in calls {
        let counts = recorded.iter().find(|it| it["workload"] == workload).expect(workload);
        let thousands = counts["instructions"].as_u64().unwrap() / 1_000;
        let allocations = &counts["allocations"];
        let messages = counts.get("messages").map_or("varies".to_owned(), Value::to_string);
        lines.push(format!("| {call} | {shards} | {thousands} | {allocations} | {messages} |"));
    }
    assert_current("docs/reference/performance.md", &lines);
}

#[test]
fn the_table_of_scenarios_is_current() {
    let directory = "tools/chaos/scenarios";
    let files = fs::read_dir(workspace_root().join(directory)).unwrap();
    let mut files =
        Vec::from_iter(files.map(|file| file.unwrap().file_name().display().to_string()));
    files.sort();

    let mut lines = table(&["Scenario", "What it shows"]);
    for file in files {
        let json: Value = read(&format!("{directory}/{file}")).parse().unwrap();
        let shows = Script::parse(&json).unwrap().shows;
        let name = file.trim_end_matches(".json");
        lines.push(format!("| [`{name}`](../../{directory}/{file}) | {shows} |"));
    }
    assert_current("docs/reference/scenarios.md", &lines);
}

fn offered(Parameter { member, flag, unit, usual, default, .. }: &Parameter) -> Value {
    let choices = [*usual.end(), *usual.start()].map(|value| (unit.text(value), unit.json(value)));
    json!({"member": member, "flag": flag, "required": default.is_none(), "choices": choices})
}

#[test]
fn the_catalog_of_the_console_is_current() {
    let mut lines = vec!["export const FAULTS = {".to_owned()];
    for kind in Kind::ALL {
        let spec = kind.spec();
        let warning = kind.warning().map(|warning| format!(" Note that {warning}."));
        let entry = json!({
            "about": format!("{}.{}", spec.summary, warning.unwrap_or_default()),
            "scope": spec.scope,
            "effect": spec.effect,
            "needs_stream": kind.needs_stream(),
            "destroys": kind.destroys(),
            "cuts_power": kind.cuts_power(),
            "parameters": Vec::from_iter(spec.parameters.iter().map(offered)),
        });
        lines.push(format!("  {}: {entry},", kind.name()));
    }
    lines.push("};".to_owned());
    assert_current("node/console/page/catalog.js", &lines);
}

#[test]
fn the_example_of_a_script_is_valid() {
    let page = read("docs/reference/scenarios.md");
    let example = page.split("```").nth(1).unwrap().trim_start_matches("json");
    tristream_chaos::Script::parse(example).unwrap();
}

/// A text of the help as one line of Markdown.
fn prose(help: Option<&clap::builder::StyledStr>) -> String {
    let text = help.map(ToString::to_string).unwrap_or_default();
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    format!("{}.", line.trim_end_matches('.'))
}

fn flag_row(flag: &Arg) -> String {
    let mut meaning = prose(flag.get_long_help().or(flag.get_help()));
    if flag.get_action().takes_values() {
        let values = flag.get_possible_values();
        let values =
            Vec::from_iter(values.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name()));
        if !values.is_empty() {
            meaning += &format!(" Values: {}.", values.join(", "));
        }

        let defaults = flag.get_default_values().iter().map(|value| value.to_string_lossy());
        let default = Vec::from_iter(defaults).join(",");
        if !default.is_empty() && !flag.is_hide_default_value_set() {
            meaning += &format!(" Default: `{default}`.");
        }
    }
    if let Some(variable) = flag.get_env() {
        meaning += &format!(" Variable: `{}`.", variable.display());
    }
    if flag.is_required_set() {
        meaning += " Required.";
    }
    format!("| `{}` | {} |", flag.to_string().replace('|', "\\|"), meaning.replace('|', "\\|"))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

/// A command's part of the reference.
struct Section {
    path: String,
    about: String,
    flags: Vec<Flag>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Flag {
    /// As the user types it, without a value.
    name: String,
    row: String,
}

/// A flag that so many commands have in the same words is described once.
const SHARED_BY: usize = 5;

/// The sections of a command and its subcommands, without the flags that are `shown` above.
fn sections(command: &Command, path: &str, shown: &[Flag]) -> Vec<Section> {
    let is_listed = |flag: &&Arg| {
        let is_everywhere = flag.get_id() == "help" || flag.get_id() == "version";
        !flag.is_hide_set() && !is_everywhere
    };
    let mut flags = Vec::new();
    for flag in command.get_arguments().filter(is_listed) {
        let name = flag.get_long().map_or_else(|| flag.to_string(), |long| format!("--{long}"));
        flags.push(Flag { name, row: flag_row(flag) });
    }
    flags.retain(|flag| !shown.contains(flag));

    let shown = [shown, &flags].concat();
    let about = prose(command.get_long_about().or(command.get_about()));
    let mut all = vec![Section { path: path.to_owned(), about, flags }];
    for inner in subcommands(command) {
        all.extend(sections(inner, &format!("{path} {}", inner.get_name()), &shown));
    }
    all
}

/// By name. Of flags with the same name, only the most frequent one is shared.
fn shared_flags(sections: &[Section]) -> BTreeMap<&str, &Flag> {
    let mut counts = BTreeMap::<&Flag, usize>::new();
    for flag in sections.iter().flat_map(|section| &section.flags) {
        *counts.entry(flag).or_default() += 1;
    }
    counts.retain(|flag, count| flag.name.starts_with("--") && *count >= SHARED_BY);

    let mut by_count = Vec::from_iter(counts);
    by_count.sort_by_key(|(_, count)| *count);
    by_count.into_iter().map(|(flag, _)| (flag.name.as_str(), flag)).collect()
}

impl Section {
    fn lines(&self, shared: &BTreeMap<&str, &Flag>) -> Vec<String> {
        let level = "#".repeat(self.path.split(' ').count());
        let mut lines = vec![String::new(), format!("{level} {}", self.path), String::new()];
        lines.push(self.about.clone());

        let is_shared = |flag: &&Flag| shared.get(flag.name.as_str()) == Some(flag);
        let (common, own): (Vec<&Flag>, Vec<&Flag>) = self.flags.iter().partition(is_shared);
        if !own.is_empty() {
            lines.push(String::new());
            lines.extend(table(&["Argument", "Description"]));
            lines.extend(own.iter().map(|flag| flag.row.clone()));
        }
        if !common.is_empty() {
            let names = Vec::from_iter(common.iter().map(|flag| format!("`{}`", flag.name)));
            lines.push(String::new());
            lines.push(format!("[Shared flags](#shared-flags): {}.", names.join(", ")));
        }
        lines
    }
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut root = tristream_node::cli::command();
    root.build();

    let mut lines = table(&["Command", "Purpose"]);
    let mut all = Vec::new();
    for command in subcommands(&root) {
        let name = command.get_name();
        lines.push(format!("| [`{name}`](#tristream-{name}) | {} |", prose(command.get_about())));
        all.extend(sections(command, &format!("tristream {name}"), &[]));
    }

    let shared = shared_flags(&all);
    lines.extend([String::new(), "## Shared flags".to_owned(), String::new()]);
    lines.extend(table(&["Flag", "Description"]));
    lines.extend(shared.values().map(|flag| flag.row.clone()));

    for section in &all {
        lines.extend(section.lines(&shared));
    }
    assert_current("docs/reference/commands.md", &lines);
}

#[test]
fn the_index_has_every_page() {
    let index = read("docs/README.md");
    for page in pages() {
        // Lessons and decisions have their own lists.
        if let Ok(path) = page.path.strip_prefix("docs")
            && path.components().count() == 2
        {
            assert!(index.contains(&format!("]({})", path.display())), "{}", path.display());
        }
    }
}
