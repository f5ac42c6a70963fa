//! Every test that promises.md names for a promise exists.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use tristream_cluster_tests::clusters::binary::workspace_root;

use super::page::pages;

/// Adds every identifier in the Rust files below `directory`. Macros declare some tests, so not all follow `fn`.
fn collect(directory: &Path, identifiers: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).expect("the sources can be read") {
        let path = entry.expect("the sources can be read").path();
        if path.is_dir() {
            collect(&path, identifiers);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("the sources can be read");
            let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
            identifiers.extend(words.map(str::to_owned));
        }
    }
}

#[test]
fn the_tests_of_the_promises_exist() {
    let mut identifiers = BTreeSet::new();
    for directory in ["node", "cluster-tests"] {
        collect(&workspace_root().join(directory), &mut identifiers);
    }
    let page = pages().into_iter().find(|page| page.path.ends_with("promises.md")).unwrap();
    let tables = page.tables();
    let cells = tables.iter().filter_map(|table| table.columns(["test"])).flatten();
    let spans = cells.flat_map(|[cell]| cell.split('`').skip(1).step_by(2));
    // A span with a period is a file, or abbreviates the name before it.
    let names: Vec<&str> = spans.filter(|span| !span.contains('.')).collect();
    assert!(names.len() > 100, "only {} tests were found", names.len());
    let is_missing = |name: &&str| name.split("::").any(|part| !identifiers.contains(part));
    let missing: Vec<&str> = names.into_iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "promises.md names tests that do not exist: {missing:#?}");
}
