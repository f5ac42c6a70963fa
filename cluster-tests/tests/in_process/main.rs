//! Tests of whole clusters that need the node's crates. Most run three nodes in this process, and
//! break their disks, links and clocks. The table in `docs/internals/promises.md` says which
//! promise each test shows.

mod accounts;
mod addresses;
mod agreement;
mod backup;
mod clocks;
mod consumer_groups;
mod deletion;
mod dormancy;
mod durability;
mod forwarding;
mod founding;
mod full_disk;
mod growth;
mod large_records;
mod lost_files;
mod monitoring;
mod old_folder;
mod older_releases;
mod overload;
mod panics;
mod partition;
mod planted;
mod quiet_replicas;
mod quotas;
mod recover;
mod refusals;
mod replacement;
mod reshard_churn;
mod resharding;
mod restart;
mod retention;
mod rot;
mod security;
mod shared_flags;
mod shortened_log;
mod slow_disks;
mod small_disks;
mod stale_directories;
mod subscribers;
mod tables;
mod verify;
