//! Assembles a [`node`] from its [`config`], and serves peers and native clients over gRPC
//! ([`rpc`]).
//!
//! The binary, the tests and the simulation all start a node here. Must not know the command line.
//!
//! | Topic | File |
//! |---|---|
//! | The settings | `config.rs` |
//! | Startup: the ports and the data directory; shutdown | `node.rs`, `node/listeners.rs` |
//! | Startup: founding or joining, and the log | `node/entry.rs` |
//! | Startup: the order of the layers above the log | `node/boot.rs` |
//! | What `/readyz` and `/readyz?node` report | `node/readiness.rs`, `node/standing.rs` |
//! | When a node leaves service | `raft/src/health/machine.rs`, in another crate |
//! | The gRPC server of the peer port | `rpc/mod.rs` |
//! | Native and forwarded puts | `rpc/client_service.rs` |
//! | Native subscriptions | `rpc/client_service/subscribe.rs` |
//! | Who may call which gRPC method | `rpc/access.rs` |
//! | Calls from other nodes | `rpc/raft_service.rs`, `rpc/peer_service.rs` |

pub mod config;
pub mod node;
pub mod rpc;
