//! Runs whole clusters in one thread, from a seed: production nodes on a simulated network, clock
//! and disk.
//!
//! Invariant: a seed (and a script of faults, if there is one) gives the same run, to the byte of
//! the debug log, in every process of the same build. A process runs one seed, since libraries
//! count tasks and runtimes in globals. Linux only. Must not know how a verdict is shown.
//!
//! | part | file |
//! |---|---|
//! | the commands of `tristream-lab` that simulate | `commands.rs` |
//! | a run: faults, calm, recovery, verdict | `run.rs` |
//! | the clients of a run | `workloads.rs` |
//! | the phase with lasting faults, and its clients | `availability.rs`, `probes.rs` |
//! | what a run reports | `report.rs` |
//! | faults, drawn from a seed | `fault.rs` |
//! | faults, read from a script | `script.rs` |
//! | runs a script of version 2, which real clusters run too | `scenario.rs` |
//! | carries out each fault | `inject.rs` |
//! | narrow, gray and long links: drawn from a seed, kept, obeyed | `link_faults.rs`, `links.rs`, `socket.rs` |
//! | disk faults in two or all zones at once, drawn from a seed | `disk_faults.rs` |
//! | a node that returns with a backlog | `backlog.rs` |
//! | lost, old and copied disks, and what an operator does about them | `replacement.rs` |
//! | truncated, zeroed and deleted files | `damage.rs` |
//! | the loss of a majority, and the nodes that take its place | `recovery.rs` |
//! | calls `recover`, and checks that streams and readers go on | `recoverer.rs` |
//! | additions, removals and losses of nodes, drawn from a seed | `growth_faults.rs` |
//! | what an operator does about them | `growth.rs` |
//! | the names of nodes, and which one a client reaches | `names.rs` |
//! | crashes at the steps of a move or a reshard | `traps.rs` |
//! | splits, merges and crashes in them, drawn from a seed | `reshard_faults.rs` |
//! | carries out the requested splits and merges | `reshards.rs` |
//! | notes what replicas hold and who votes | `census.rs` |
//! | finds the fewest faults that still break a promise | `shrink.rs` |
//! | planted bugs | `plant.rs` |
//! | the nodes: start, end of faults, restart | `cluster.rs` |
//! | network, clock and randomness of a node | `world.rs` |
//! | a node's disk and clock, which outlive its process | `place.rs` |
//! | which bits of a log may flip | `rot.rs` |
//! | which records a disk has synced | `watched.rs` |
//! | the blocks of a log | `blocks.rs` |
//! | the phase and the history, shared by clients and run | `board.rs` |
//! | native producers and readers, and the last reading of every replica | `clients.rs` |
//! | calls of the Kinesis API, and a reader that makes them | `kinesis.rs` |
//! | producers that use the Kinesis API, and their retries | `sdk_producers.rs`, `sdk_call.rs` |
//! | a registered consumer that subscribes over HTTP | `fan_out.rs` |
//! | the clients of iterators, tables and consumer groups, from `tristream-chaos` | `testbed.rs` |
//! | the receivers of a queue | `receivers.rs` |
//! | creates and deletes streams, and removes nodes | `operator.rs` |
//! | sends first attempts of changes after their retries | `late_changes.rs` |
//! | splits and merges shards | `resharder.rs` |
//! | watches each node's list of shards | `surveyor.rs` |
//! | changes retention, sizes, tags and consumers | `tuner.rs` |
//! | starts, rotates and stops encryption, and checks the disks | `encryption.rs` |
//! | the archive: its checks, its bucket, and a reader of old records | `archive.rs`, `bucket.rs`, `rereader.rs` |
//! | notes leaders and faults for a recording | `onlooker.rs` |
//! | the log of a run, as a hash | `trace.rs` |

mod archive;
mod availability;
mod backlog;
mod blocks;
mod board;
mod bucket;
mod census;
mod clients;
mod clones;
mod cluster;
pub mod commands;
mod crowd;
mod damage;
mod disk_faults;
mod encryption;
mod fan_out;
mod fault;
mod growth;
mod growth_faults;
mod inject;
mod kinesis;
mod late_changes;
mod link_faults;
mod links;
mod names;
mod onlooker;
mod operator;
pub mod pinned;
mod place;
mod plant;
mod pollers;
mod probes;
mod receivers;
mod recoverer;
mod recovery;
mod replacement;
mod report;
mod rereader;
mod reshard_faults;
mod resharder;
mod reshards;
mod rot;
mod run;
mod scenario;
mod script;
mod sdk_call;
mod sdk_producers;
mod shrink;
mod socket;
mod surveyor;
mod testbed;
mod trace;
mod traps;
mod tuner;
mod watched;
mod workloads;
mod world;

pub use archive::{archive_workload, has_archive};
pub use bucket::{Trouble, with_troubles};
pub use damage::{FileKind, Harm};
pub use disk_faults::{has_disk_faults, with_disk_faults};
pub use fault::{Event, Fault, Milestone, Step, Storm, Victim, schedule};
pub use growth_faults::{recovers, with_growth, with_recovery};
pub use plant::Plant;
pub use report::{EVERYWHERE, Report, Sum};
pub use reshard_faults::{ReshardStep, ReshardVictim};
pub use run::{Settings, older_nodes, retention_seconds, run, workloads};
pub use script::{Script, Workload};
pub use shrink::{broken, shrink};
