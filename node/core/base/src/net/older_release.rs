//! Recognizes a peer whose release is older than the previous one. Pure.
//!
//! A rolling upgrade starts only from the previous release, so no code serves an older peer.

/// The oldest release that can run beside this one.
const PREVIOUS: &str = "0.10.0";

/// Whether the newest cluster version of a peer shows that it is too old for a node that speaks up
/// to `own`.
pub fn by_cluster_version(peer: u32, own: u32) -> bool {
    peer.saturating_add(1) < own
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
    use super::*;

    #[test]
    fn only_the_previous_cluster_version_and_later_ones_pass() {
        let refused = (0..=11).filter(|peer| by_cluster_version(*peer, 10));
        assert_eq!(Vec::from_iter(refused), Vec::from_iter(0..=8));
    }
}
