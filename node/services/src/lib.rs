//! The services that a node offers around the replicated stream of `node/core`.
//!
//! Must not know HTTP, the AWS operations or gRPC services.
//!
//! A module imports only from its own row and from earlier rows.
//!
//! | modules | job |
//! |---|---|
//! | `audit` | the audit log of control calls and refusals |
//! | `table_group` | the Raft group that holds the lease tables and the state of queues |
//! | `tables` | calls to the lease tables, and reads of the table of jobs |
//! | `stream_admin` | creating, changing, encrypting and deleting streams |
//! | `queues` | receives and acknowledgments, and the leader that serves them |
//! | `consumer_groups` | sharing shards among members and workers; jobs; consumer lag |
//! | `access` | who the caller is, and what the caller may do |

pub mod access;
pub mod audit;
pub mod consumer_groups;
pub mod queues;
pub mod stream_admin;
pub mod table_group;
pub mod tables;
