//! The typed reasons in the responses of nodes. Pure.

use crate::wire::{NodeStatus, WarningKind};

impl NodeStatus {
    /// A warning for which the node cannot be relied on for a copy of the data.
    pub fn danger(&self) -> Option<&str> {
        use WarningKind::{DamagedLog, DestroyingData, StalledDisk};
        self.warnings_of(&[DestroyingData, DamagedLog, StalledDisk]).next()
    }

    /// The warnings that explain why replicas do not move or catch up.
    pub fn hindrances(&self) -> impl Iterator<Item = &str> {
        use WarningKind::{DamagedLog, StalledDisk, StoppedReplica, StuckReplicas};
        self.warnings_of(&[DamagedLog, StalledDisk, StoppedReplica, StuckReplicas])
    }

    /// The warning that the node lacks a storage key which another replica has.
    pub fn missing_key(&self) -> Option<&str> {
        self.warnings_of(&[WarningKind::MissingKey]).next()
    }

    /// The warning that the authority of the node's TLS port is about to change.
    pub fn new_authority(&self) -> Option<&str> {
        self.warnings_of(&[WarningKind::NewAuthority]).next()
    }

    fn warnings_of(&self, wanted: &'static [WarningKind]) -> impl Iterator<Item = &str> {
        let is_wanted = move |kind: i32| wanted.iter().any(|it| i32::from(*it) == kind);
        let warnings = self.warnings.iter().zip(&self.warning_kinds);
        warnings.filter(move |(_, kind)| is_wanted(**kind)).map(|(text, _)| text.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kinds above 7 are those of later releases.
    #[test]
    fn a_warning_is_judged_by_its_kind_alone() {
        for kind in 0..10 {
            let warnings = vec!["damaged log".to_owned()];
            let node = NodeStatus { warnings, warning_kinds: vec![kind], ..Default::default() };
            assert_eq!(node.danger().is_some(), (1..=3).contains(&kind), "{kind}");
            assert_eq!(node.hindrances().count() == 1, (2..=5).contains(&kind), "{kind}");
            assert_eq!(node.missing_key().is_some(), kind == 6, "{kind}");
            assert_eq!(node.new_authority().is_some(), kind == 7, "{kind}");
        }
    }
}
