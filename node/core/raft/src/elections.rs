//! Elections: how a group that has lost its leader gets a new one.
//!
//! 1. `takeover` finds the groups without a leader, by the rule in `group/leader_status`.
//! 2. `schedule` decides when it is this node's turn in each of them.
//! 3. `pre_vote` asks whether the other replicas have lost the leader too, and only then lets
//!    openraft request votes.
//!
//! A leader that hands over of its own accord uses `groups/transfer` instead.

pub(crate) mod pre_vote;
mod schedule;
pub(crate) mod takeover;
