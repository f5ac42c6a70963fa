//! Starts real clusters, and observes their state.
//!
//! | Contents | File |
//! |---|---|
//! | three child processes | `processes.rs` |
//! | the same as containers | `containers.rs` |
//! | the state of the cluster, and waiting for one | `admin.rs` |
//! | the root key, the users and the audit logs of a secured cluster | `secured.rs` |
//! | the program `tristream` of this build | `binary.rs` |
//! | free ports on the loopback | `ports.rs` |

pub mod admin;
pub mod binary;
pub mod containers;
pub mod ports;
pub mod processes;
pub mod secured;
