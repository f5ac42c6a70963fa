//! Keeps the log filters of earlier releases working. A filter may name a module by its path in
//! `tristream_node`, although it logs under the name of its own crate, or by a path from which it
//! has moved.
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
    ("router::admission", "router::router::administration::join"),
    ("tables", "state::table_group"),
];

/// The modules that log and have moved within their crate: the released target and today's, both
/// after `tristream_`.
const MOVED: [(&str, &str); 17] = [
    ("raft::divergence", "raft::replication::divergence"),
    ("raft::dormancy", "raft::group::dormancy"),
    ("raft::health::driver", "raft::health::monitor"),
    ("raft::lost_memory", "raft::replication::lost_memory"),
    ("raft::network", "raft::replication::network"),
    ("raft::peer", "raft::group::replica"),
    ("raft::peer_stream", "raft::replication::peer_stream"),
    ("raft::pulse", "raft::health::pulse"),
    ("raft::state_machine", "raft::storage::state_machine"),
    ("raft::takeover", "raft::elections"),
    ("raft::takeover::election", "raft::elections::pre_vote"),
    ("router::router::archive", "router::router::administration::restore_points"),
    ("router::router::encryption", "router::router::streams::encryption"),
    ("router::router::forward", "router::router::routing::forward"),
    ("router::router::join", "router::router::administration::join"),
    ("router::router::keys", "router::router::streams::data_keys"),
    ("router::router::moves", "router::router::administration::moves"),
];

/// Adds to `filter` the directives that its released paths stand for.
pub(super) fn translate(filter: &str) -> String {
    let filter = add_directives(filter, targets_in_crates);
    add_directives(&filter, moved_targets)
}

/// Repeats each directive of `filter` for the targets that `replace` gives for its own.
fn add_directives(filter: &str, replace: fn(&str) -> Vec<String>) -> String {
    let mut directives: Vec<(&str, &str)> = filter
        .split(',')
        .map(str::trim)
        .map(|it| it.split_at(it.find(['=', '[']).unwrap_or(it.len())))
        .collect();
    // Of two directives for one target, the later one applies.
    directives.sort_by_key(|(target, _)| target.len());

    let mut added = String::new();
    for (target, rest) in directives {
        for target in replace(target) {
            added += &format!("tristream_{target}{rest},");
        }
    }
    added + filter
}

/// Today's targets of the moved modules that `prefix` selected, unless it still selects them.
fn moved_targets(prefix: &str) -> Vec<String> {
    let Some(prefix) = prefix.strip_prefix("tristream_") else { return Vec::new() };
    let missed = MOVED.into_iter().filter(|(_, target)| !target.starts_with(prefix));
    missed.filter_map(|(path, target)| selected(prefix, path, target)).collect()
}

/// The part of `target` that `prefix` selected while it was at `path`. A filter matches by prefix.
fn selected(prefix: &str, path: &str, target: &str) -> Option<String> {
    match prefix.strip_prefix(path) {
        Some(rest) => Some(format!("{target}{rest}")),
        None => path.starts_with(prefix).then(|| target.to_owned()),
    }
}

/// The targets of the modules that `prefix` selects by their paths in the library.
fn targets_in_crates(prefix: &str) -> Vec<String> {
    // A shorter prefix still selects the crates themselves.
    if !prefix.starts_with("tristream_n") {
        return Vec::new();
    }
    if LIBRARY.starts_with(prefix) {
        return CRATES.map(|(name, _)| name.to_owned()).into();
    }
    let Some(prefix) = prefix.strip_prefix(LIBRARY) else { return Vec::new() };
    let moved = CRATES.into_iter().flat_map(|(name, modules)| {
        modules.split_whitespace().map(move |module| (module, format!("{name}::{module}")))
    });
    let all = moved.chain(RENAMED.map(|(path, target)| (path, target.to_owned())));
    all.filter_map(|(path, target)| selected(prefix, path, &target)).collect()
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
    const SAMPLES: [(&str, &str); 8] = [
        ("tristream_node::raft::takeover::election", "tristream_raft::elections::pre_vote"),
        (
            "tristream_node::raft::network::checkpoints",
            "tristream_raft::replication::network::checkpoints",
        ),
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
    fn a_filter_for_a_module_that_has_moved_selects_its_lines_and_no_others() {
        let selects = |filter: &str, target: &str| {
            let filter: Targets = translate(filter).parse().expect("it is valid");
            filter.would_enable(target, &Level::DEBUG)
        };
        let pre_vote = "tristream_raft::elections::pre_vote";

        assert!(selects("tristream_raft::takeover=debug", pre_vote));
        assert!(selects("tristream_raft=info,tristream_raft::takeover=debug", pre_vote));
        assert!(selects("tristream_raft=info,tristream_raft::elections=debug", pre_vote));
        assert!(!selects("tristream_raft=debug,tristream_raft::takeover=off", pre_vote));
        assert!(!selects("tristream_raft::takeover=debug", "tristream_raft::health::pulse"));
    }

    #[test]
    fn every_target_is_a_module() {
        let in_crates =
            ('a'..='z').flat_map(|letter| targets_in_crates(&format!("{LIBRARY}{letter}")));
        for target in in_crates.chain(MOVED.map(|(_, target)| target.to_owned())) {
            let (name, module) = target.split_once("::").unwrap_or((&target, "lib"));
            let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join(name).join("src");
            let path = sources.join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{target}");
        }
    }
}
