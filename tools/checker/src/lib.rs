//! Checks a history of calls against Tristream's guarantees, and writes the report of a run.
//!
//! Clients note what they see in a [`history`] or a [`recording`]. Each of the [`promises`] is one
//! file that judges a history and knows nothing else, so the same check serves tests, the
//! simulation and users' own runs. [`losses`] explains what a lower durability level lost, and
//! [`report`] writes the HTML page. A long run is checked in [`rounds`], by the same promises. Must
//! not depend on the node.
//!
//! | promise | file |
//! |---|---|
//! | an acknowledged record is stored as it was sent | `promises/acked_records_survive.rs` |
//! | an acknowledged record is on the disks of a quorum | `promises/acks_are_durable.rs` |
//! | every shard has one order, the same for all readers | `promises/order_within_shard.rs` |
//! | every key has one order | `promises/order_per_key.rs` |
//! | every record read was sent | `promises/no_phantom_records.rs` |
//! | a put is stored once, however often it is repeated | `promises/nothing_stored_twice.rs` |
//! | a reader at the end of a shard has every acknowledged record | `promises/tips_are_fresh.rs` |
//! | an iterator begins at the requested place | `promises/iterators_begin_as_asked.rs` |
//! | open shards tile the key space, and records lie in their shard | `promises/ranges_tile.rs` |
//! | the cluster recovers once faults are over | `promises/heals_when_calm.rs` |
//! | every group returns to three complete voters | `promises/three_copies_again.rs` |
//! | a node never reports less of its log than before | `promises/told_never_falls.rs` |
//! | calls to a lease table are linearizable | `promises/tables_are_linearizable.rs` |
//! | a consumer group gets every record, parents first | `promises/groups_deliver_in_order.rs` |
//! | its batches are repeated whole, and never overlap | `promises/batches_repeat_whole.rs` |
//! | one member holds a shard, deposed ones cannot commit, and positions never fall | `promises/old_epochs_are_fenced.rs` |
//! | a recovery loses only what no survivor had | `promises/after_recovery.rs` |

pub mod history;
pub mod losses;
pub mod promises;
pub mod recording;
pub mod report;
pub mod rounds;
