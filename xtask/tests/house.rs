//! Checks those coding conventions that can be checked automatically.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Lines of a file. Consider a split at 400.
const FILE_LINES_MAX: usize = 600;
/// Files that may be longer, and how long. Limits are only lowered, and entries only removed.
const LONG_FILES: [(&str, usize); 0] = [];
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
    for folder in ["proto", "client", "node", "worker", "cluster-tests", "xtask", "docs"] {
        collect(&root, &root.join(folder), extension, &mut found);
    }
    found
}

fn collect(root: &Path, folder: &Path, extension: &str, found: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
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

#[test]
fn only_raft_says_openraft() {
    let mut wrong = Vec::new();
    for file in sources("rs").iter().filter(|file| file.path != "xtask/tests/house.rs") {
        let code = code(&file.text);
        if !file.path.starts_with("node/raft/") && code.contains("openraft") {
            wrong.push(format!("{} says openraft", file.path));
        }
    }
    for file in sources("toml").iter().filter(|file| file.path != "node/raft/Cargo.toml") {
        if file.text.lines().any(|line| line.starts_with("openraft")) {
            wrong.push(format!("{} depends on openraft", file.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The modules that the code of `module` names by a path from `crate`, `super` or `self`.
fn imports<'a>(module: &str, code: &str, modules: &[&'a str]) -> Vec<&'a str> {
    let parent = module.rsplit_once("::").map_or(String::new(), |it| format!("{}::", it.0));
    let mut paths = Vec::new();
    for (start, base) in [("crate::", ""), ("super::", &parent), ("self::", &format!("{module}::"))]
    {
        for rest in code.split(start).skip(1) {
            let end = rest.find(|it: char| !it.is_alphanumeric() && !"_:".contains(it));
            let (path, rest) = rest.split_at(end.unwrap_or(rest.len()));
            let list =
                rest.strip_prefix('{').and_then(|it| it.split_once("};")).unwrap_or_default().0;
            let items = list.trim().trim_end_matches(',').split(',');
            paths.extend(items.map(|item| format!("{base}{path}{}::", item.trim())));
        }
    }
    let owner = |path: &String| {
        let owners = modules.iter().filter(|it| path.starts_with(&format!("{it}::")));
        owners.max_by_key(|it| it.len()).copied().unwrap_or("lib")
    };
    paths.iter().map(owner).filter(|it| *it != module).collect()
}

/// The table in its `lib.rs` gives the order.
#[test]
fn the_modules_of_chaos_depend_in_one_direction() {
    let files = BTreeMap::from_iter(sources("rs").into_iter().filter_map(|file| {
        let path = file.path.strip_prefix("client/chaos/src/")?.strip_suffix(".rs")?;
        Some((path.replace('/', "::"), file.text.split("#[cfg(test)]").next()?.to_owned()))
    }));
    let rows = files["lib"].lines().filter(|line| line.starts_with("//! |"));
    let order = Vec::from_iter(rows.flat_map(|it| it.split('`').skip(1).step_by(2)).chain(["lib"]));
    let rank = |module: &str| {
        let rank = order.iter().position(|it| module.split("::").next() == Some(it));
        rank.unwrap_or_else(|| panic!("add {module} to the table in client/chaos/src/lib.rs"))
    };
    let modules = Vec::from_iter(files.keys().map(String::as_str));
    let mut left = BTreeMap::new();
    for (module, text) in &files {
        let own = rank(module);
        let used = imports(module, &code(text), &modules);
        for other in &used {
            assert!(rank(other) <= own, "{module} imports {other}, which comes after it");
        }
        left.insert(module.as_str(), used);
    }
    while let Some((&free, _)) = left.iter().find(|it| !it.1.iter().any(|to| left.contains_key(to)))
    {
        left.remove(free);
    }
    assert!(left.is_empty(), "these are in a circle of imports, or import one: {:?}", left.keys());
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
    let allowed: BTreeMap<&str, usize> = LONG_FILES.into_iter().collect();
    let mut wrong = Vec::new();
    for file in sources("rs") {
        let lines = file.text.lines().count();
        match allowed.get(file.path.as_str()) {
            Some(most) if lines > *most => {
                wrong.push(format!("{} grew to {lines} lines, from {most}", file.path));
            }
            Some(_) if lines <= FILE_LINES_MAX => {
                wrong.push(format!("{} is short enough: remove it from LONG_FILES", file.path));
            }
            None if lines > FILE_LINES_MAX => {
                wrong.push(format!("{} has {lines} lines: split it", file.path));
            }
            _ => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
