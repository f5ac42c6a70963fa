//! Authorizes and executes requests, whichever protocol they arrived in.
//!
//! [`access`] decides what a caller may do, and [`audit`] records it. The [`router`] finds the leader of a group and calls it.
//! [`consumer_groups`] share shards among members and workers. Must not know the AWS operations or the controllers.

pub mod access;
pub mod audit;
pub mod consumer_groups;
pub mod router;
