//! Recognizes a peer whose release is older than the previous one. Pure.
//!
//! A rolling upgrade starts only from the previous release, so no code serves an older peer.

/// The oldest release that can run beside this one.
const PREVIOUS: &str = "0.9.2";

/// Whether the newest cluster version of a peer shows that it is too old for a node that speaks up
/// to `own`. Several releases can share the previous version, and only their numbers differ.
pub fn by_cluster_version(peer: u32, own: u32) -> bool {
    peer.saturating_add(1) < own
}

/// Whether a release number such as `0.9.1` is too old.
pub fn by_number(release: &str) -> bool {
    numbers(release).is_some_and(|numbers_of_peer| Some(numbers_of_peer) < numbers(PREVIOUS))
}

fn numbers(release: &str) -> Option<Vec<u32>> {
    release.split('.').map(|part| part.parse().ok()).collect()
}

/// Why the node `name` is refused, and what to do.
pub fn advice(name: &str) -> String {
    format!(
        "{name} runs a release before {PREVIOUS}, which cannot run beside this one: stop all nodes \
         and start them with this release, or first upgrade them one by one to {PREVIOUS}"
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_the_previous_cluster_version_and_later_ones_pass() {
        let refused = (0..=11).filter(|peer| by_cluster_version(*peer, 10));
        assert_eq!(Vec::from_iter(refused), Vec::from_iter(0..=8));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn releases_are_compared_as_numbers(major in 0..2, minor in 7..12, patch in 0..12) {
            let is_older = (major, minor, patch) < (0, 9, 2);
            prop_assert_eq!(by_number(&format!("{major}.{minor}.{patch}")), is_older);
        }

        #[test]
        fn a_release_that_is_not_understood_passes(text in "[0-9.]{0,5}[a-z-][0-9.]{0,3}") {
            prop_assert!(!by_number(&text));
        }
    }
}
