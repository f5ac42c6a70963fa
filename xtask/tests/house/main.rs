//! Checks those coding conventions that can be checked automatically.

mod core;
mod directories;
mod layers;
mod plain_code;

use std::fs;
use std::path::{Path, PathBuf};

/// A longer file is split by its jobs, and never compressed. Consider that at 500 lines.
const FILE_LINES_MAX: usize = 800;
/// Module names that say nothing about the content.
const BANNED_NAMES: [&str; 8] =
    ["util", "utils", "helper", "helpers", "common", "manager", "misc", "stuff"];

/// A source file: its path below the workspace root, and its text.
struct Source {
    path: String,
    text: String,
}

fn sources(extension: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = Vec::new();
    for directory in directories::LAYERS.into_iter().chain(["xtask", "docs"]) {
        collect(&root, &root.join(directory), extension, &mut found);
    }
    found
}

fn collect(root: &Path, directory: &Path, extension: &str, found: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        if path.ends_with("proto/generated") {
            continue;
        } else if path.is_dir() {
            collect(root, &path, extension, found);
        } else if path.extension().is_some_and(|end| end == extension) {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let path = path.strip_prefix(root).unwrap_or(&path);
            found.push(Source { path: path.to_string_lossy().into_owned(), text });
        }
    }
}

/// The text without comments. (A `//` within a string ends the line too; that loses nothing we look
/// for.)
fn code(text: &str) -> String {
    text.lines().map(|line| line.split("//").next().unwrap_or("")).collect::<Vec<_>>().join("\n")
}

/// A thread that the simulation does not control makes a seed's history a matter of chance.
#[test]
fn a_node_leaves_its_runtime_through_offload() {
    let not_simulated = [
        "node/benches/bench/disk.rs",
        "node/core/base/src/disk/real.rs",
        "node/core/base/src/faults/zone_delay.rs",
        "node/core/base/src/offload.rs",
        "node/services/src/audit/file.rs",
    ];
    let mut files = sources("rs");
    files.retain(|it| it.path.starts_with("node/") && code(&it.text).contains("spawn_blocking"));
    assert_eq!(Vec::from_iter(files.iter().map(|file| file.path.as_str())), not_simulated);
}

#[test]
fn only_raft_says_openraft() {
    let mut wrong = Vec::new();
    for file in sources("rs").iter().filter(|file| file.path != "xtask/tests/house/main.rs") {
        let code = code(&file.text);
        if !file.path.starts_with("node/core/raft/") && code.contains("openraft") {
            wrong.push(format!("{} says openraft", file.path));
        }
    }
    for file in sources("toml").iter().filter(|file| file.path != "node/core/raft/Cargo.toml") {
        if file.text.lines().any(|line| line.starts_with("openraft")) {
            wrong.push(format!("{} depends on openraft", file.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_file_says_what_it_is() {
    let silent: Vec<String> = sources("rs")
        .into_iter()
        .filter(|file| !file.text.starts_with("//!"))
        .map(|file| file.path)
        .collect();
    assert!(silent.is_empty(), "these do not start with `//!`: {silent:#?}");
}

#[test]
fn nothing_is_left_over() {
    // Written so that this file does not meet its own rule.
    let words =
        [["TO", "DO"], ["FIX", "ME"], ["XX", "X:"], ["unimpl", "emented!("], ["to", "do!("]]
            .map(|halves| halves.concat());
    let mut left = Vec::new();
    for extension in ["rs", "proto", "md", "toml"] {
        for file in sources(extension) {
            for (number, line) in file.text.lines().enumerate() {
                if words.iter().any(|word| line.contains(word.as_str())) {
                    left.push(format!("{}:{}: {}", file.path, number + 1, line.trim()));
                }
            }
        }
    }
    assert!(left.is_empty(), "left over:\n{}", left.join("\n"));
}

/// Cargo hides what a passing test prints. A test that needs a tool has `#[ignore]`, which names
/// its step of `.ci/run`.
#[test]
fn no_test_hides_that_it_is_skipped() {
    let is_hidden = |line: &str| line.to_lowercase().contains(&["println!(\"", "skipped"].concat());
    let mut hiding = sources("rs");
    hiding.retain(|file| !file.path.starts_with("xtask/src") && file.text.lines().any(is_hidden));
    let hiding = Vec::from_iter(hiding.iter().map(|file| &file.path));
    assert!(hiding.is_empty(), "{hiding:#?}");
}

#[test]
fn names_say_what_is_inside() {
    let banned: Vec<String> = sources("rs")
        .into_iter()
        .map(|file| file.path)
        .filter(|path| {
            path.split('/').any(|part| BANNED_NAMES.contains(&part.trim_end_matches(".rs")))
        })
        .collect();
    assert!(banned.is_empty(), "{banned:#?}");
}

#[test]
fn files_stay_short() {
    let mut wrong = Vec::new();
    for file in sources("rs") {
        let lines = file.text.lines().count();
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{} has {lines} lines: split it by its jobs", file.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
