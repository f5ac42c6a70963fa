//! A group's log outside consensus: `export` reads it for a backup, `rebuild` restores it, and
//! `salvage` gives a group that has lost its majority new voters.

mod export;
pub(crate) mod rebuild;
pub mod salvage;
