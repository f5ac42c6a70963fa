//! promises.md defines every promise that chaos prints, and everything that promises.txt names
//! exists.

use std::fs;
use std::path::Path;

use tristream_cluster_tests::clusters::binary::workspace_root;

use super::page::read;

/// The tests that a file declares, or all files below a directory.
fn tests_in(path: &Path) -> Vec<String> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| tests_in(&entry.path())).collect();
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    let mut tests = Vec::new();
    let mut is_marked = false;
    let mut is_pinned = false;
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        is_marked |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        // This macro declares one test for each planted bug.
        is_pinned = line == "pinned! {" || (is_pinned && line != "}");
        let declared = match line.trim_start_matches("async ").split_once(' ') {
            Some(("fn", rest)) if std::mem::take(&mut is_marked) => rest,
            Some(("def", rest)) if rest.starts_with("test_") => rest,
            Some((name, rest)) if is_pinned && rest.starts_with('"') => name,
            _ => continue,
        };
        tests.extend(declared.split('(').next().map(str::to_owned));
    }
    tests
}

/// The lines of an index that name nothing, and its promises that lack code or a test.
fn index_faults(index: &str) -> Vec<&str> {
    let root = workspace_root();
    let exists = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        ["code", path] => root.join(path).exists(),
        ["test", path] => !tests_in(&root.join(path)).is_empty(),
        ["test", path, name] => tests_in(&root.join(path)).iter().any(|test| test == name),
        _ => false,
    };
    let mut faults = Vec::new();
    for entry in index.split("\n\n") {
        let mut lines = entry.lines().filter(|line| !line.starts_with('#'));
        let Some(promise) = lines.next() else { continue };
        if !entry.contains("\n  code ") || !entry.contains("\n  test ") {
            faults.push(promise);
        }
        faults.extend(lines.filter(|line| !exists(line)));
    }
    faults
}

#[test]
fn the_code_and_the_tests_of_the_promises_exist() {
    let index = read("cluster-tests/tests/manual/promises.txt");
    assert!(index.matches("\n  test ").count() > 200, "the index has lost its tests");
    assert_eq!(index_faults(&index), [""; 0], "in promises.txt");
}

#[test]
fn a_wrong_line_of_the_index_is_a_fault() {
    let good = "A promise.\n  code node/core/log/\n  \
                test cluster-tests/tests/manual.rs links_lead_somewhere\n  \
                test cluster-tests/pipeline/test_sql.py\n";
    assert_eq!(index_faults(good), [""; 0]);
    for (old, new) in [
        ("node/core/log/", "log/"),
        ("  code node/core/log/\n", ""),
        ("links_lead_somewhere", "links_lead"),
        // This function exists, but is not a test.
        ("links_lead_somewhere", "check"),
        ("manual.rs", "manual/links.rs"),
        ("test_sql.py", "test_nothing.py"),
        ("test_sql.py", "README.md"),
        ("  test ", "  tests "),
    ] {
        assert_eq!(index_faults(&good.replacen(old, new, 1)).len(), 1, "{new}");
    }
}

/// The promises of a report. Their list is private to the checker, so this reads its source.
fn printed_promises() -> Vec<String> {
    let source = read("tools/checker/src/report/wording.rs");
    let between = |start: &str, end: &str| {
        let found = source.split_once(start).and_then(|(_, rest)| rest.split_once(end));
        found.unwrap_or_else(|| panic!("wording.rs lacks {start}")).0
    };
    let list = between("const PROMISES: [Words; ", "\n];");
    let values = list.lines().filter_map(|it| it.trim().strip_prefix("promise: "));
    let names = Vec::from_iter(values.map(|value| match value.trim_end_matches(',') {
        literal if literal.starts_with('"') => literal.trim_matches('"').to_owned(),
        constant => between(&format!("const {constant}: &str = \""), "\"").to_owned(),
    }));
    assert!(list.starts_with(&format!("{}]", names.len())), "only {names:?} were found");
    names
}

/// Whether a page gives the promise a meaning, an example of two lines, and a command that breaks
/// it.
fn defines(page: &str, promise: &str) -> bool {
    let Some((_, section)) = page.split_once(&format!("### `{promise}`\n\n")) else { return false };
    let [_meaning, example, command, ..] = Vec::from_iter(section.split("\n\n"))[..] else {
        return false;
    };
    let words = Vec::from_iter(command.trim().trim_matches('`').split(' '));
    let breaks = match words[..] {
        // The simulation's tests show that each script breaks what it names.
        ["tristream-lab", "simulate", "--plant", bug] => {
            let script = read(&format!("cluster-tests/scripts/planted/{bug}.json"));
            script.contains(&format!("\"breaks\": \"{promise}\""))
        }
        ["tristream-lab", "model", ..] => {
            let mut lab = std::process::Command::new(env!("CARGO_BIN_EXE_tristream-lab"));
            let output = lab.args(&words[1..]).output().expect("the lab starts");
            let printed = String::from_utf8_lossy(&output.stdout);
            printed.lines().any(|line| line.contains("BROKEN") && line.contains(promise))
        }
        ["cargo", "test", "-p", "tristream-checker", filter] => {
            let checker = format!("tools/checker/src/promises/{promise}.rs");
            filter == promise && !tests_in(&workspace_root().join(checker)).is_empty()
        }
        _ => false,
    };
    breaks && example.lines().filter(|line| line.starts_with("> ")).count() == 2
}

#[test]
fn every_promise_that_chaos_prints_is_defined() {
    let page = read("docs/internals/promises.md");
    let mut undefined = printed_promises();
    undefined.retain(|promise| !defines(&page, promise));
    assert_eq!(undefined, [""; 0], "promises.md must define these");
    for (promise, old, new) in [
        ("nothing_stored_twice", "### `nothing_stored_twice`", "### `other`"),
        ("nothing_stored_twice", "\n> ", "\n"),
        ("nothing_stored_twice", "no-dedupe", "no-relay"),
        ("order_per_key", "reader-does-not-wait", "no-dedupe"),
    ] {
        assert!(!defines(&page.replace(old, new), promise), "{new}");
    }
}
