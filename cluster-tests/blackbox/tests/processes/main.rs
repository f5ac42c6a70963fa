//! Real processes and real clients: operations, failover, faults, reshards, stored data.
//!
//! One binary, because two tests at a time use the time in which a cluster waits for itself. Each
//! test has a cluster and a directory of its own.

mod advice;
mod ages;
mod aws_cli_seeds;
mod bench;
mod blocked_output;
mod causes;
mod chaos;
mod concurrent_changes;
mod console;
mod cut_answers;
mod cut_links;
mod documented;
mod durability;
mod encryption;
mod endpoint;
mod failover;
mod faults;
mod first_endpoint;
mod group_members;
mod growth;
mod histories;
mod kill_all;
mod lag;
mod memory;
mod node_processes;
mod operations;
mod orderly_stop;
mod placement;
#[cfg(target_os = "linux")]
mod repeated_calls;
mod replaced_files;
mod replacement;
mod reshard_soak;
mod safe_defaults;
mod slow_disks;
#[cfg(target_os = "linux")]
mod slow_readers;
mod stored;
mod subscriptions;
