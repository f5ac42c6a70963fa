//! Carries out what changes or saves the cluster as a whole.
//!
//! | file | job |
//! |---|---|
//! | `join.rs` | the admission of an empty node |
//! | `moves.rs` | moves of replicas, and drains |
//! | `backup.rs` | backups from this node's replicas |
//! | `restore_points.rs` | restore points in the archive |
//! | `security.rs` | changes to the security settings |

mod backup;
pub(super) mod join;
pub(super) mod moves;
pub(super) mod restore_points;
mod security;
