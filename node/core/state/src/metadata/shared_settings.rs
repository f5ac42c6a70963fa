//! The settings that the cluster stores because all nodes must use the same values, and the rules
//! that choose them.
//!
//! An on-disk format: fields are only ever added, with a default. A node's value that equals the
//! default counts as omitted. Invariants: an account or region other than the default never changes
//! once it is stored, and only all nodes together can shorten the retention. Pure. Must not know
//! how nodes are asked.

use std::fmt;

use serde::{Deserialize, Serialize};

const DAY_SECONDS: u64 = 24 * 3600;

/// The values of one node, or those of the cluster. The fields are named after the keys of
/// `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// The account that owns the streams whose names have none.
    pub account: String,
    /// The region of those streams.
    pub region: String,
    /// The seconds that replace 24 hours of retention.
    pub retention_override_seconds: Option<u64>,
}

impl Default for SharedSettings {
    fn default() -> SharedSettings {
        SharedSettings::new("000000000000", "us-east-1", None)
    }
}

impl SharedSettings {
    /// These values.
    pub fn new(account: &str, region: &str, retention_override_seconds: Option<u64>) -> Self {
        let account = account.to_owned();
        let region = region.to_owned();
        SharedSettings { account, region, retention_override_seconds }
    }

    /// The form in which nodes tell each other their values.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The inverse of [`SharedSettings::to_json`]. An older node sends nothing, which gives `None`.
    pub fn from_json(json: &[u8]) -> Option<SharedSettings> {
        serde_json::from_slice(json).ok()
    }

    /// The first values of a cluster with these nodes. If it has served clients and it is unclear
    /// who owns its streams, there are none, because a wrong choice would be permanent.
    pub fn first(nodes: &[SharedSettings], has_served: bool) -> Option<SharedSettings> {
        let default = SharedSettings::default();
        let choose = |of: fn(&SharedSettings) -> &String| {
            let given = Vec::from_iter(nodes.iter().map(of).filter(|it| *it != of(&default)));
            let count = |value: &String| given.iter().filter(|it| **it == value).count();
            let Some(most) = given.iter().copied().max_by_key(|it| (count(it), *it)) else {
                return Some(of(&default).clone());
            };
            let is_clear = count(most) == given.len() && 2 * given.len() > nodes.len();
            (is_clear || !has_served).then(|| most.clone())
        };
        let longest = nodes.iter().max_by_key(|node| node.day_seconds())?;
        let account = choose(|it| &it.account)?;
        let region = choose(|it| &it.region)?;
        Some(SharedSettings { account, region, ..longest.clone() })
    }

    /// The cluster's values after the permitted changes that all `nodes` ask for.
    pub fn changed_by(&self, nodes: &[SharedSettings]) -> SharedSettings {
        let mut next = self.clone();
        let default = SharedSettings::default();
        let Some(asked) = nodes.first() else { return next };
        if self.account == default.account && nodes.iter().all(|it| it.account == asked.account) {
            next.account.clone_from(&asked.account);
        }
        if self.region == default.region && nodes.iter().all(|it| it.region == asked.region) {
            next.region.clone_from(&asked.region);
        }
        let seconds = asked.retention_override_seconds;
        // An override that was forgotten on all nodes, as after a restore, must not delete records.
        if nodes.iter().all(|it| it.retention_override_seconds == seconds)
            && (seconds.is_some() || self.day_seconds() <= DAY_SECONDS)
        {
            next.retention_override_seconds = seconds;
        }
        next
    }

    /// Refuses a node that is set to another account or region than these of the cluster.
    pub fn check_applicant(&self, node: &SharedSettings) -> Result<(), String> {
        let default = SharedSettings::default();
        for (key, stored, own, omitted) in [
            ("account", &self.account, &node.account, &default.account),
            ("region", &self.region, &node.region, &default.region),
        ] {
            if own != stored && own != omitted {
                return Err(format!(
                    "the cluster's {key} is {stored}, but this node is set to {own}. The streams keep their owner. \
                     Correct or remove `{key}` in the node's flags, variables or node.toml, and start it again"
                ));
            }
        }
        Ok(())
    }

    /// The same for a member, which may ask for a permitted change while the nodes are restarted
    /// one by one.
    pub fn check_member(&self, node: &SharedSettings) -> Result<(), String> {
        self.changed_by(std::slice::from_ref(node)).check_applicant(node)
    }

    fn day_seconds(&self) -> u64 {
        self.retention_override_seconds.unwrap_or(DAY_SECONDS)
    }
}

impl fmt::Display for SharedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "account {} in {}", self.account, self.region)?;
        let mut seconds = self.retention_override_seconds.iter();
        seconds.try_for_each(|seconds| write!(f, " with a retention override of {seconds} s"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One node for each digit, which gives its account and its region. 0 stands for the defaults.
    fn nodes(digits: &str) -> Vec<SharedSettings> {
        let node = |digit: char| match digit {
            '0' => SharedSettings::default(),
            _ => SharedSettings::new(&digit.to_string().repeat(12), &format!("eu-{digit}"), None),
        };
        digits.chars().map(node).collect()
    }

    #[test]
    fn a_cluster_that_has_served_gets_an_owner_only_if_that_is_clear() {
        for (all, new, upgraded) in [
            ("000", "0", "0"),
            ("111", "1", "1"),
            ("011", "1", "1"),
            ("001", "1", ""),
            ("0011", "1", ""),
            ("112", "1", ""),
        ] {
            assert_eq!(SharedSettings::first(&nodes(all), false), nodes(new).pop(), "{all}");
            assert_eq!(SharedSettings::first(&nodes(all), true), nodes(upgraded).pop(), "{all}");
        }
    }

    #[test]
    fn only_the_default_owner_changes_and_only_if_all_nodes_ask() {
        for (stored, all, next, may_join, may_run) in [
            ("0", "111", "1", false, true),
            ("0", "110", "0", false, true),
            ("1", "000", "1", true, true),
            ("1", "111", "1", true, true),
            ("1", "222", "1", false, false),
        ] {
            let stored = &nodes(stored)[0];
            let all = nodes(all);
            assert_eq!(stored.changed_by(&all), nodes(next)[0]);
            assert_eq!(stored.check_applicant(&all[0]).is_ok(), may_join);
            assert_eq!(stored.check_member(&all[0]).is_ok(), may_run);
        }
    }

    #[test]
    fn neither_one_node_nor_an_omission_shortens_the_retention() {
        let with = |seconds| SharedSettings::new("", "", seconds);
        let short = Some(5);
        let long = Some(DAY_SECONDS + 1);
        for (stored, all, next) in [
            (None, [short, short, None], None),
            (None, [short; 3], short),
            (short, [None; 3], None),
            (long, [None; 3], long),
            (long, [short; 3], short),
        ] {
            assert_eq!(with(stored).changed_by(&all.map(with)), with(next));
        }
        assert_eq!(SharedSettings::first(&[short, None, short].map(with), true), Some(with(None)));
    }
}
