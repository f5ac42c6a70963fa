//! Durability, clocks, partitions, restarts, deletion, overload, quotas, expiry, damaged disks and resharding on three
//! nodes in one process. The table in `docs/internals/promises.md` says which promise each test shows.

mod accounts;
mod addresses;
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
mod old_folder;
mod overload;
mod partition;
mod quiet_replicas;
mod quotas;
mod refusals;
mod replacement;
mod resharding;
mod restart;
mod retention;
mod rot;
mod stale_directories;
mod subscribers;
mod tables;
