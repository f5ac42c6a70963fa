//! Compaction: frees the space of entries that are no longer live, in the background.
//!
//! ```text
//!  schedule      runs the passes, and returns to segments that could not be read
//!  pick          chooses which segments to drop and which to rewrite
//!  pressure      chooses further segments while the disk is nearly full
//!  bad_segments  empties the segments that have bad sectors
//!  rewrite       copies what is live in some segments into one new file, group by group
//!  copy_list     lists the live entries and marks of those segments
//!  copy          reads and writes them, a portion at a time
//!  relocate      copies marks that must outlive their segment to the end of the log
//! ```
//!
//! A frame is *live* while a reader or recovery needs it, and *dead* afterwards. Invariant: a
//! segment is removed only after all its live frames are durable elsewhere. Must not delay a
//! commit.

mod bad_segments;
mod copy;
mod copy_list;
pub(super) mod pick;
mod pressure;
pub(super) mod relocate;
mod rewrite;
mod schedule;

pub(super) use relocate::relocate;
pub(super) use rewrite::rewrite;
pub(super) use schedule::run;
