//! Real processes and real clients: operations, failover, faults, reshards, stored data.
//!
//! One binary, because two tests at a time use the time in which a cluster waits for itself. Each test has a cluster and a
//! folder of its own.

mod agreement;
mod aws_cli_seeds;
mod backup;
mod bench;
mod causes;
mod chaos;
mod console;
mod cut_answers;
mod durability;
mod encryption;
mod endpoint;
mod failover;
mod faults;
mod full_disk;
mod group_members;
mod growth;
mod kill_all;
mod lag;
mod memory;
mod monitoring;
mod operations;
mod pipeline;
mod recover;
mod released;
mod replacement;
mod reshard_churn;
mod reshard_soak;
mod security;
mod shared_flags;
mod shortened_log;
#[cfg(target_os = "linux")]
mod slow_readers;
mod stored;
mod subscriptions;
mod verify;
