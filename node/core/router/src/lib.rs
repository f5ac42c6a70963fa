//! Authorizes and executes requests, whichever protocol they arrived in.
//!
//! A request is admitted by [`access`], recorded by [`audit`], and executed by the [`router`],
//! whose header has a map of its directories. Must not know the AWS operations or the controllers.
//!
//! A module imports only from its own row and from earlier rows.
//!
//! | modules | job |
//! |---|---|
//! | `audit` | the audit log of control calls and refusals |
//! | `router` | puts, reads, streams, tables and queues, each at the leader of its Raft group |
//! | `consumer_groups` | sharing shards among members and workers; jobs; consumer lag |
//! | `access` | who the caller is, and what the caller may do |

pub mod access;
pub mod audit;
pub mod consumer_groups;
pub mod router;
