//! Lets a log filter name a module by its path in `tristream_node`, although it logs under the name
//! of its own crate.
//!
//! Pure. Invariant: as in any filter, the directive with the longest matching target applies.

const LIBRARY: &str = "tristream_node::";

/// Each crate, and the modules that the library re-exports from it under the same name.
const CRATES: [(&str, &str); 9] = [
    (
        "base",
        "clock disk entropy failpoint faults identity kms members memory metrics net quotas \
         tasks trust warnings witness world",
    ),
    ("log", "ages"),
    ("raft", ""),
    ("state", "metadata shard"),
    ("router", "access audit consumer_groups router"),
    ("control", "durability founding moves reshard retention securing upgrade"),
    ("console", ""),
    ("api", "http services"),
    ("server", "config node rpc"),
];

/// The other released paths, and their targets after `tristream_`.
const RENAMED: [(&str, &str); 13] = [
    ("api", "api::services::kinesis"),
    ("console", "console"),
    ("founding::portrait", "control::founding::probe"),
    ("founding::standing", "control::founding::eligibility"),
    ("log", "log"),
    ("metadata::layout", "state::metadata::placement"),
    ("metadata::plan", "state::metadata::rescale_plan"),
    ("net::admission", "base::net::connection_limit"),
    ("placement", "control::replicas"),
    ("placement::balance", "control::replicas::leader_balance"),
    ("raft", "raft"),
    ("router::admission", "router::router::join"),
    ("tables", "state::table_group"),
];

/// Adds to `filter` the directives that its paths in the library stand for.
pub(super) fn translate(filter: &str) -> String {
    let mut directives: Vec<(&str, &str)> = filter
        .split(',')
        .map(str::trim)
        .map(|it| it.split_at(it.find(['=', '[']).unwrap_or(it.len())))
        .filter(|(target, _)| target.starts_with("tristream_n"))
        .collect();
    // Of two directives for one target, the later one applies.
    directives.sort_by_key(|(target, _)| target.len());
    let added = directives.into_iter().flat_map(|(target, rest)| {
        targets(target).into_iter().map(move |target| format!("tristream_{target}{rest},"))
    });
    added.collect::<String>() + filter
}

/// A filter matches targets by prefix.
fn targets(prefix: &str) -> Vec<String> {
    if LIBRARY.starts_with(prefix) {
        return CRATES.map(|(name, _)| name.to_owned()).into();
    }
    let Some(prefix) = prefix.strip_prefix(LIBRARY) else { return Vec::new() };
    let moved = CRATES.into_iter().flat_map(|(name, modules)| {
        modules.split_whitespace().map(move |module| (module, format!("{name}::{module}")))
    });
    let all = moved.chain(RENAMED.map(|(path, target)| (path, target.to_owned())));
    all.filter_map(|(path, target)| match prefix.strip_prefix(path) {
        Some(rest) => Some(target + rest),
        None => path.starts_with(prefix).then_some(target),
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    /// Targets of release 0.7.0, and today's.
    const SAMPLES: [(&str, &str); 7] = [
        ("tristream_node::raft::takeover", "tristream_raft::takeover"),
        ("tristream_node::log::recovery", "tristream_log::recovery"),
        ("tristream_node::router::puts", "tristream_router::router::puts"),
        ("tristream_node::audit", "tristream_router::audit"),
        ("tristream_node::placement::reconcile", "tristream_control::replicas::reconcile"),
        ("tristream_node::placement::balance", "tristream_control::replicas::leader_balance"),
        ("tristream_node::cli::up", "tristream_node::cli::up"),
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_released_filter_selects_the_same_lines(
            picks in prop::collection::vec((0..SAMPLES.len(), 9..40usize, "|=off|=info|=debug"), 1..5)
        ) {
            let directives = picks.iter().map(|(at, n, level)| format!("{:.n$}{level}", SAMPLES[*at].0));
            let filter = directives.collect::<Vec<_>>().join(",");
            let then: Targets = filter.parse()?;
            let now: Targets = translate(&filter).parse()?;
            for (old, new) in SAMPLES {
                for level in [Level::INFO, Level::DEBUG, Level::TRACE] {
                    prop_assert_eq!(then.would_enable(old, &level), now.would_enable(new, &level), "{}", new);
                }
            }
        }
    }

    #[test]
    fn every_target_is_a_module() {
        for target in ('a'..='z').flat_map(|letter| targets(&format!("{LIBRARY}{letter}"))) {
            let (name, module) = target.split_once("::").unwrap_or((&target, "lib"));
            let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join(name).join("src");
            let path = sources.join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{target}");
        }
    }
}
