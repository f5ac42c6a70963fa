//! Reads the sources and the troubleshooting page, and fails if they have advice for which
//! `tested.txt` names no test, or if code decides by the text of an error.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tristream_blackbox::clusters::binary;

use super::*;

const PAGE: &str = "docs/operating/troubleshooting.md";
/// The commands that have subcommands.
const GROUPS: [&str; 8] = ["stream", "fault", "node", "policy", "key", "user", "group", "queue"];
/// Commands that only show something. They must exist, but they need no test of their own.
const VIEWS: [&str; 4] = ["status", " list", "stream shards", "stream consumers"];
/// The files that may decide by the text of an error, and why.
const READ_TEXT: [(&str, &str); 9] = [
    ("client/src/error.rs", "its own constants, because a released enum cannot grow"),
    (
        "node/core/state/src/metadata/size.rs",
        "its own constant, because a released enum cannot grow",
    ),
    ("tools/cli/src/stream/api.rs", "AWS prescribes the messages, and has no finer codes"),
    ("worker/sql/src/duckdb.rs", "DuckDB reports only text"),
    ("worker/src/firehose/postgres/tls.rs", "rustls hides the type of this error"),
    ("worker/src/progress.rs", "it only avoids repeating a sentence"),
    (
        "node/core/base/src/net/proxy_name.rs",
        "the standard library reports a failed lookup as text",
    ),
    ("node/tables/src/input.rs", "serde reports only text"),
    ("tools/checker/src/recording/parsing.rs", "serde reports only text"),
];

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The path and text of each Rust file below these directories.
fn sources(dirs: &[&str]) -> anyhow::Result<Vec<(String, String)>> {
    let mut paths = Vec::from_iter(dirs.iter().map(PathBuf::from));
    let mut found = Vec::new();
    while let Some(path) = paths.pop() {
        let whole = root().join(&path);
        if whole.is_dir() {
            paths.extend(fs::read_dir(whole)?.flatten().map(|it| path.join(it.file_name())));
        } else if path.extension() == Some("rs".as_ref()) {
            found.push((path.display().to_string(), fs::read_to_string(whole)?));
        }
    }
    Ok(found)
}

/// The product's code without tests, comments and help texts. Strings that continue on another line
/// are joined.
fn product() -> anyhow::Result<Vec<(String, String)>> {
    let mut files = sources(&["client", "node", "proto", "tools", "worker"])?;
    files.retain(|(path, _)| path.contains("/src/") && !path.contains("test"));
    for (_, text) in &mut files {
        let mut code = String::new();
        let mut is_help = false;
        for line in text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().lines() {
            is_help |= line.contains("HELP: &str");
            match line.trim_start() {
                line if is_help => is_help = !line.ends_with("\";"),
                line if line.starts_with("//") => {}
                line => code += &line.strip_suffix('\\').map_or(format!("{line}\n"), str::to_owned),
            }
        }
        *text = code;
    }
    Ok(files)
}

/// Each `tristream` command in `text`: its name, and the flags that follow it.
fn commands(text: &str) -> impl Iterator<Item = (String, Vec<&str>)> {
    text.split("`tristream ").skip(1).map(|rest| {
        let line = rest.split('`').next().unwrap_or_default();
        let words = Vec::from_iter(line.split([' ', '{']));
        let is_name = |word: &&str| word.starts_with(char::is_lowercase);
        let has_subcommand = GROUPS.contains(&words[0]) && words.get(1).is_some_and(is_name);
        let flags = words.iter().copied().filter(|word| word.starts_with("--")).collect();
        (words[..=usize::from(has_subcommand)].join(" "), flags)
    })
}

fn is_view(name: &str) -> bool {
    VIEWS.iter().any(|view| name.ends_with(view))
}

/// The rows of `tested.txt`: the file, the advice, and the test.
fn tested() -> impl Iterator<Item = [&'static str; 3]> {
    let rows =
        include_str!("tested.txt").lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    rows.map(|row| Vec::from_iter(row.split(" | ")).try_into().expect(row))
}

#[test]
fn all_advice_of_the_troubleshooting_page_has_a_test() -> anyhow::Result<()> {
    let page = fs::read_to_string(root().join(PAGE))?;
    let entries = Vec::from_iter(tested().filter(|row| row[0] == PAGE).map(|row| row[1]));
    let signs = ["`tristream ", "`curl ", "`--", "(replace.md", "(recover.md", "(scaling.md"];
    let advises = |line: &&str| signs.iter().any(|sign| line.contains(sign));
    let mut lines = Vec::from_iter(page.lines().filter(advises));
    for entry in entries {
        let at = lines.iter().position(|line| line.contains(entry));
        lines.remove(at.with_context(|| format!("the page no longer has advice with {entry:?}"))?);
    }
    ensure!(lines.is_empty(), "name a test for each of these in tested.txt: {lines:#?}");
    Ok(())
}

#[test]
fn every_message_that_advises_a_command_is_listed() -> anyhow::Result<()> {
    let mut found = BTreeSet::new();
    for (path, code) in product()? {
        let flags =
            ["--join", "--rejoin"].into_iter().filter(|it| code.contains(&format!("with {it}")));
        let names = commands(&code).map(|(name, _)| name).filter(|name| !is_view(name));
        found.extend(names.chain(flags.map(str::to_owned)).map(|name| format!("{path} | {name}")));
    }
    let listed = tested().filter(|row| row[0] != PAGE).map(|row| row[..2].join(" | ")).collect();
    let new = Vec::from_iter(found.difference(&listed));
    let gone = Vec::from_iter(listed.difference(&found));
    ensure!(new.is_empty() && gone.is_empty(), "add to tested.txt: {new:#?}; remove: {gone:#?}");
    Ok(())
}

#[test]
fn the_listed_tests_exist() -> anyhow::Result<()> {
    let tests =
        String::from_iter(sources(&["cluster-tests", "node/tests"])?.into_iter().map(|it| it.1));
    let names = tested().map(|row| row[2]).filter(|name| !name.starts_with('('));
    let missing = Vec::from_iter(names.filter(|name| !tests.contains(&format!("fn {name}("))));
    ensure!(missing.is_empty(), "{missing:#?}");
    Ok(())
}

#[test]
fn every_advised_command_exists_with_its_flags() -> anyhow::Result<()> {
    let mut texts = product()?;
    let binary = binary::tristream()?;
    texts.push((PAGE.to_owned(), fs::read_to_string(root().join(PAGE))?));
    for (name, flags) in BTreeSet::from_iter(texts.iter().flat_map(|(_, text)| commands(text))) {
        let help =
            std::process::Command::new(&binary).args(name.split(' ')).arg("--help").output()?;
        let text = String::from_utf8(help.stdout)?;
        ensure!(
            help.status.success() && flags.iter().all(|it| text.contains(it)),
            "{name} {flags:?}"
        );
    }
    Ok(())
}

/// This finds the usual spellings, not all of them.
#[test]
fn no_other_code_decides_by_the_text_of_an_error() -> anyhow::Result<()> {
    let texts =
        ["why", "reason", "message", "message()", "cause", "tail", "warning", "error.to_string()"];
    let searches = ["contains", "starts_with", "ends_with", "split_once", "strip_prefix"];
    let searches = texts.iter().flat_map(|text| searches.map(|search| format!("{text}.{search}(")));
    let searches = Vec::from_iter(searches);
    let mut found = Vec::new();
    for (path, code) in product()?.iter().filter(|file| READ_TEXT.iter().all(|it| it.0 != file.0)) {
        let lines = code.lines().filter(|line| searches.iter().any(|it| line.contains(it)));
        found.extend(lines.map(|line| format!("{path}: {line}")));
    }
    ensure!(found.is_empty(), "use a typed reason or an exit status: {found:#?}");
    Ok(())
}
