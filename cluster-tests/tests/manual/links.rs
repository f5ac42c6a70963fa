//! Where the links of a page lead, and whether the files that it names exist.

use std::fs;
use std::path::{Component, Path, PathBuf};

use tristream_cluster_tests::clusters::binary::workspace_root;

use super::page::{Page, read};

/// What a path within code begins with, if it is one of this repository.
const DIRECTORIES: [&str; 8] =
    [".ci/", "client/", "cluster-tests/", "docs/", "node/", "proto/", "tools/", "xtask/"];

/// Links to files that do not exist, or to headings that their pages do not have.
pub(super) fn faults(page: &Page) -> Vec<String> {
    let links = page.links().into_iter();
    let ours =
        links.filter(|(_, target)| !target.contains("://") && !target.starts_with("mailto:"));
    let wrong = ours.filter_map(|(line, target)| Some((line, fault(page, &target)?, target)));
    let path = page.path.display();
    wrong.map(|(line, why, target)| format!("{path}:{line}: {target}: {why}")).collect()
}

fn fault(page: &Page, target: &str) -> Option<&'static str> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    if file.is_empty() {
        return (!page.anchors().contains(anchor)).then_some("there is no such heading");
    }
    let path = within(&page.path.parent()?.join(file));
    let whole = workspace_root().join(&path);
    if !whole.exists() {
        return Some("there is no such file");
    }
    if anchor.is_empty() {
        return None;
    }
    let text = fs::read_to_string(whole).unwrap_or_default();
    fault(&Page { path, text }, &format!("#{anchor}"))
}

/// `docs/../node` is `node`.
fn within(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => {
                plain.pop();
            }
            part => plain.push(part),
        }
    }
    plain
}

/// Paths within code that lead to nothing, from the repository or from `node/`. One with a
/// placeholder, such as `docs/NAME.md`, is not judged.
pub(super) fn missing_files(page: &Page) -> Vec<String> {
    let is_path = |span: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "./_-".contains(c);
        let placeholder =
            |part: &str| part.len() > 1 && !part.contains(|c: char| !c.is_ascii_uppercase());
        let ours = DIRECTORIES.iter().any(|directory| span.starts_with(directory));
        (ours || (span.contains('/') && span.ends_with(".rs")))
            && span.chars().all(plain)
            && !span.split(['/', '.']).any(placeholder)
    };
    let exists = |span: &str| {
        let roots = ["", "node", "node/core", "tools"];
        roots.iter().any(|root| workspace_root().join(root).join(span).exists())
    };
    let named = page.code_spans().into_iter().filter(|(_, span)| is_path(span));
    let missing = named.filter(|(_, span)| !exists(span));
    missing.map(|(line, span)| format!("{}:{line}: no {span}", page.path.display())).collect()
}

#[test]
fn every_alert_has_an_action_whose_links_lead_somewhere() {
    let rules = read("docs/monitoring/alerts.yml");
    assert!(rules.contains("- alert: "));
    for rule in rules.split("- alert: ").skip(1) {
        let action = rule.lines().find_map(|line| line.trim().strip_prefix("action: "));
        let text =
            action.unwrap_or_else(|| panic!("no action in {rule}")).replace("(docs/", "](docs/");
        assert_eq!(faults(&Page { path: "alerts.yml".into(), text }), [""; 0]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(text: &str) -> Page {
        Page { path: "docs/sample.md".into(), text: format!("# A heading\n{text}\n") }
    }

    #[test]
    fn links_that_lead_nowhere_are_faults() {
        let good = "[a](../README.md) [b](#a-heading) [c](https://example.com/x#y) [d](internals/)";
        assert_eq!(faults(&page(good)), [""; 0]);
        for bad in ["[a](../READM.md)", "[b](#no-heading)", "[c](../README.md#no-such-heading)"] {
            assert_eq!(faults(&page(bad)).len(), 1, "{bad}");
        }
    }

    #[test]
    fn files_that_are_not_there_are_faults() {
        assert_eq!(
            missing_files(&page("`node/src/lib.rs`, `docs/NAME.md`, `log/src/lib.rs`, `and/or`")),
            [""; 0]
        );
        assert_eq!(
            missing_files(&page("`node/src/no_such.rs`, `cli/mod.rs`, `docs/no.md`")).len(),
            3
        );
    }
}
