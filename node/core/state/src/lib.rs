//! The replicated state machines of the stream: the [`metadata`], and a [`shard`].
//!
//! Invariant: applying a command is deterministic. Must not know how a request finds a group's
//! leader.
//!
//! | Topic | File |
//! |---|---|
//! | Where puts wait, and when a shard throttles | `shard/queue.rs` |
//! | How a leader batches, proposes and acknowledges puts | `shard/appender/task.rs` |
//! | Where sequence numbers are assigned | `shard/machine.rs` (`first_number`) |
//! | Deduplication | `shard/dedupe_window.rs`, `shard/appender/in_flight.rs` |
//! | Reading a page of records | `shard/reader.rs` |
//! | Trimming expired records | `shard/handle/trimming.rs` |
//! | The format of a shard's entries | `shard/command.rs` |
//! | Changes to streams and shard maps | `metadata/command.rs`, `metadata/apply/` |
//! | The metadata as other crates read it | `metadata/view.rs` |
//! | Which nodes get a new shard | `metadata/placement.rs` |

pub mod metadata;
pub mod shard;
