//! The typed reasons in the responses of nodes. Pure.
//!
//! Invariant: the text of a response decides only if it comes from release 0.8.0 or older, which
//! sends no type.

use crate::wire::{JoinResponse, NodeStatus, WarningKind};

/// The words by which the warnings of older releases are recognized.
const OLDER_WARNINGS: [(&str, WarningKind); 6] = [
    ("about to destroy data", WarningKind::DestroyingData),
    ("damaged log", WarningKind::DamagedLog),
    ("completes no writes", WarningKind::StalledDisk),
    ("has stopped (", WarningKind::StoppedReplica),
    ("cannot move", WarningKind::StuckReplicas),
    ("is not repaired", WarningKind::StuckReplicas),
];

impl NodeStatus {
    /// A warning for which the node cannot be relied on for a copy of the data.
    #[doc(hidden)]
    pub fn danger(&self) -> Option<&str> {
        use WarningKind::{DamagedLog, DestroyingData, StalledDisk};
        self.warnings_of(&[DestroyingData, DamagedLog, StalledDisk]).next()
    }

    /// The warnings that explain why replicas do not move or catch up.
    #[doc(hidden)]
    pub fn hindrances(&self) -> impl Iterator<Item = &str> {
        use WarningKind::{DamagedLog, StalledDisk, StoppedReplica, StuckReplicas};
        self.warnings_of(&[DamagedLog, StalledDisk, StoppedReplica, StuckReplicas])
    }

    fn warnings_of(&self, wanted: &'static [WarningKind]) -> impl Iterator<Item = &str> {
        let is_wanted = move |(at, text): &(usize, &String)| match self.warning_kinds.get(*at) {
            Some(kind) => wanted.iter().any(|it| i32::from(*it) == *kind),
            None => OLDER_WARNINGS.iter().any(|it| wanted.contains(&it.1) && text.contains(it.0)),
        };
        self.warnings.iter().enumerate().filter(is_wanted).map(|(_, text)| text.as_str())
    }
}

impl JoinResponse {
    /// Whether the refusal names the nodes that the metadata group lacks for a majority.
    #[doc(hidden)]
    pub fn is_without_majority(&self) -> bool {
        let by_text =
            || self.refusal.as_ref().is_some_and(|it| it.message.starts_with("no majority"));
        self.lacks_majority.unwrap_or_else(by_text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        /// Kinds above 5 are those of later releases.
        #[test]
        fn only_a_warning_without_a_kind_is_judged_by_its_text(
            kind in 0..8,
            (words, meant) in prop::sample::select(OLDER_WARNINGS.to_vec()),
            around in "[a-z ]{0,8}",
        ) {
            let judge = |text: &str, warning_kinds| {
                let warnings = vec![text.to_owned()];
                let node = NodeStatus { warnings, warning_kinds, ..Default::default() };
                (node.danger().is_some(), node.hindrances().count() == 1)
            };
            let text = format!("{around}{words}{around}");
            let expected = ((1..=3).contains(&kind), (2..=5).contains(&kind));
            prop_assert_eq!(judge(&text, vec![kind]), expected);
            prop_assert_eq!(judge(&text, vec![]), judge("", vec![meant.into()]));
        }
    }

    #[test]
    fn only_the_refusal_of_an_older_node_is_judged_by_its_text() {
        let judge = |message: &str, lacks_majority| {
            let refusal = crate::wire::Refusal { message: message.into(), ..Default::default() };
            JoinResponse { refusal: Some(refusal), lacks_majority }.is_without_majority()
        };
        assert!(judge("no majority: ..", None));
        assert!(judge("other words", Some(true)));
        assert!(!judge("other words", None));
        assert!(!judge("no majority: ..", Some(false)));
    }
}
