//! Runs against real processes, which the tests and `tristream-lab` share.
//!
//! | Contents | File |
//! |---|---|
//! | the phases of `tristream chaos` around the faults of a scenario | `scenario.rs` |
//! | nodes are killed, wiped, paused, cut off and slowed | `chaos.rs` |
//! | all nodes die at once | `kill_all.rs` |
//! | their disk loses power with them | `power_loss.rs` |
//! | the number of shards changes under load | `soak.rs` |
//! | many splits and merges, and what nodes keep of them | `churn.rs` |
//! | unmodified Kinesis clients use the cluster | `client_walks.rs` |
//! | a thousand subscriptions stand while nodes are killed | `subscribers.rs` |
//! | members of a consumer group are killed, with nodes | `group_members.rs` |
//! | slow readers of large pages, and the nodes' peak memory | `slow_readers.rs` |
//! | shards are offered more than their limit per second | `overload.rs` |
//! | the work of a put is counted under callgrind | `cost.rs` |
//! | the same loads are measured on Tristream and on NATS | `compare.rs` |
//! | the memory that used shards keep at rest | `idle_memory.rs` |
//! | nodes get a newer program, one after the other | `upgrade.rs` |
//! | nodes are drained and restarted, or lose their disks and are replaced | `replace.rs` |
//! | records expire under load, and logs stop growing | `expiry.rs` |
//! | whether the nodes take more and more | `leaks.rs` |

pub mod chaos;
pub mod churn;
pub mod client_walks;
pub mod compare;
pub mod cost;
pub mod expiry;
pub mod group_members;
pub mod idle_memory;
pub mod kill_all;
pub mod leaks;
pub mod overload;
pub mod power_loss;
pub mod replace;
pub mod scenario;
pub mod slow_readers;
pub mod soak;
pub mod subscribers;
pub mod upgrade;
