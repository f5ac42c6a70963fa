//! Tests on real and simulated clusters: three processes, three containers, or three nodes in one process.
//!
//! Clients note what they see in a [`history::History`]. Each promise is one file that judges a history and knows
//! nothing else, so the same check serves every test, every command of `tristream-lab` and users' recordings.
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
//! | its deposed members cannot commit, and its positions never fall | `promises/old_epochs_are_fenced.rs` |
//!
//! | clusters | file |
//! |---|---|
//! | three child processes | `processes.rs` |
//! | the same as containers | `containers.rs` |
//! | three nodes in one process, whose disks and links a test breaks | `in_process.rs` |
//! | whole clusters in simulation, from a seed (Linux) | `simulation/` |
//!
//! | runs against three processes | file |
//! |---|---|
//! | the order of a run: load, faults, recovery, reading back, judgement | `scenario.rs` |
//! | nodes are killed, wiped, paused, cut off and slowed | `chaos.rs` |
//! | all nodes die at once | `kill_all.rs` |
//! | the number of shards changes under load | `soak.rs` |
//! | many splits and merges, and what nodes keep of them | `churn.rs` |
//! | unmodified Kinesis clients use the cluster | `client_walks.rs` |
//! | a thousand subscriptions stand while nodes are killed | `subscribers.rs` |
//! | members of a consumer group are killed, with nodes | `group_members.rs` |
//! | slow readers of large pages, and the nodes' peak memory | `slow_readers.rs` |
//! | shards are offered more than their limit per second | `overload.rs` |
//! | the work of a put is counted under callgrind | `cost.rs` |
//! | the memory that used shards keep at rest | `rest.rs` |
//! | nodes get a newer program, one after the other | `upgrade.rs` |
//! | nodes are drained and restarted, or lose their disks and are replaced | `replace.rs` |
//! | records expire under load, and logs stop growing | `expiry.rs` |
//!
//! | clients and what they saw | file |
//! |---|---|
//! | boto3, the AWS SDK, HTTP by hand and the native client | `clients.rs` |
//! | producers that use these clients | `producers.rs` |
//! | readers of all generations of a stream's shards | `generations.rs` |
//! | events in their order | `history.rs` |
//! | what a lower durability lost, and by which fault | `losses.rs` |
//! | recordings of users' own runs | `recording.rs` |
//! | the page that proves a run | `proof.rs` |
//! | connections that break when the answer to a put arrives | `response_cutter.rs` |
//!
//! | tools | file |
//! |---|---|
//! | the state of the cluster, and waiting for one | `admin.rs` |
//! | the AWS SDK and the AWS CLI for a node | `sdk.rs`, `aws_cli.rs` |
//! | one HTTP request; one subscription over HTTP | `raw_http.rs`, `event_stream.rs` |
//! | the root key, the users and the audit logs of a secured cluster | `secured.rs` |
//! | a table of leases | `leases.rs` |
//! | the program `tristream` of this build | `binary.rs` |
//! | a command with a time limit | `command.rs` |
//! | whether the nodes take more and more | `growth.rs` |
//! | free ports on the loopback | `ports.rs` |
//! | the scripts that find the planted bugs | `pinned.rs` |

pub mod admin;
pub mod aws_cli;
pub mod binary;
pub mod chaos;
pub mod churn;
pub mod client_walks;
pub mod clients;
pub mod command;
pub mod containers;
pub mod cost;
pub mod event_stream;
pub mod expiry;
pub mod generations;
pub mod group_members;
pub mod growth;
pub mod history;
pub mod in_process;
pub mod kill_all;
pub mod leases;
pub mod losses;
pub mod overload;
#[cfg(target_os = "linux")]
pub mod pinned;
pub mod ports;
pub mod processes;
pub mod producers;
pub mod promises;
pub mod proof;
pub mod raw_http;
pub mod recording;
pub mod replace;
pub mod response_cutter;
pub mod rest;
pub mod scenario;
pub mod sdk;
pub mod secured;
#[cfg(target_os = "linux")]
pub mod simulation;
pub mod slow_readers;
pub mod soak;
pub mod subscribers;
pub mod upgrade;
