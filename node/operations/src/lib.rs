//! What operators do with a cluster as a whole.
//!
//! No put passes through this crate. Must not know HTTP, or the AWS operations.
//!
//! A module imports only from its own row and from earlier rows.
//!
//! | modules | job |
//! |---|---|
//! | `backups` | serves backups, and writes restore points |
//! | `monitoring` | the cluster's status, its traffic, and the metrics of shards and moves |
//! | `handles` | one handle for each job of a running node |
//! | `archive` | uploads old records to the archive |
//! | `recovery` | rebuilds groups that have lost their majority |
//! | `securing`, `upgrade` | agree on the secret, the cluster version and the shared settings |

pub mod archive;
pub mod backups;
mod handles;
pub mod monitoring;
pub mod recovery;
pub mod securing;
pub mod upgrade;

pub use handles::Handles;
