//! Our crates still have every public path, signature, field and variant of the last release, and
//! no released struct, enum or trait has gained a member that would break a literal, a `match` or
//! an implementation.
//!
//! `released.txt` has one line for each path. The test reads the sources, and so links none of the
//! crates. At a release, run it with `TRISTREAM_RECORD_RELEASE=1`, which adds what is new.

mod facts;
mod paths;
mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const RELEASED: &str = "tests/released/released.txt";
/// The generated messages may gain fields. `proto/tests/released.rs` guards them.
const WIRE: &str = "tristream_proto::wire";
/// These may gain fields and variants. Each is named by the path of its definition.
const RAFT_COMMANDS: [&str; 4] = [
    "tristream_security::directory::Change",
    "tristream_state::metadata::change::Change",
    "tristream_state::metadata::command::Command",
    "tristream_state::metadata::queues::QueueChange",
];

/// The facts of each path in a list, including the paths below a re-exported module.
fn expand(list: &str) -> BTreeMap<String, BTreeSet<&str>> {
    let mut paths = BTreeMap::<String, BTreeSet<&str>>::new();
    for line in list.lines() {
        if let Some((path, earlier)) = line.split_once(" = ") {
            let copies = paths.iter().filter_map(|(known, facts)| {
                let rest = known.strip_prefix(earlier)?;
                (rest.is_empty() || rest.starts_with("::"))
                    .then(|| (format!("{path}{rest}"), facts.clone()))
            });
            paths.extend(copies.collect::<Vec<_>>());
        } else {
            let mut parts = line.split(" | ");
            paths.insert(parts.next().unwrap_or_default().to_owned(), parts.collect());
        }
    }
    paths
}

/// One sentence for each released path that is gone or has lost a fact.
fn breaks(released: &str, now: &str) -> Vec<String> {
    let now = expand(now);
    let check = |(path, released): (String, BTreeSet<&str>)| {
        let Some(now) = now.get(&path) else { return Some(format!("{path} is gone")) };
        let lost = &released - now;
        let gained = now - &released;
        (!lost.is_empty()).then(|| format!("{path} had {lost:?}, and now has {gained:?}"))
    };
    expand(released).into_iter().filter_map(check).collect()
}

/// The name and root file of each library of the product, from the workspace's dependencies.
fn roots(manifest: &str) -> Vec<(String, PathBuf)> {
    let root = |line: &str| {
        let (name, rest) = line.split_once(" = { path = \"")?;
        let dir = rest.split_once('"').filter(|it| !it.0.starts_with("cluster-tests"))?.0;
        Some((name.replace('-', "_"), Path::new("..").join(dir).join("src/lib.rs")))
    };
    manifest.lines().filter_map(root).collect()
}

#[test]
fn the_crates_have_everything_that_was_released() {
    let roots = roots(&fs::read_to_string("../Cargo.toml").unwrap());
    let now = paths::list(&roots, &|file| fs::read_to_string(file).ok());
    let released = fs::read_to_string(RELEASED).unwrap();
    let breaks = breaks(&released, &now).join("\n");
    assert!(breaks.is_empty(), "keep these as they were released, and add new items:\n{breaks}");
    if std::env::var_os("TRISTREAM_RECORD_RELEASE").is_some() {
        fs::write(RELEASED, now).unwrap();
    } else {
        assert!(!released.is_empty());
    }
}
