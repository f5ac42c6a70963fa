//! What `tristream trial` has witnessed of programs that write no lines: their calls, their output,
//! and how their runs ended.
//!
//! Must not judge, and does no I/O.
//!
//! | part | file |
//! |---|---|
//! | tells the records in a producer's calls apart | `testimony/puts.rs` |
//! | finds the ID of a record, and the IDs in a line of output | `testimony/ids.rs` |
//! | the calls of consumers | `testimony/reads.rs` |

mod ids;
mod puts;
mod reads;

use std::collections::BTreeSet;
use std::fmt;

pub use self::ids::IdRule;
pub use self::puts::{Content, News, OpenPut, Outcome, Puts};
pub(super) use self::puts::{Copy, Record};
pub use self::reads::{Begin, Page, Read, ReadCall, Reads};
use crate::history::Name;

/// The evidence of one trial, besides its recordings.
#[derive(Clone, Debug, Default)]
pub struct Testimony {
    /// The runs of all programs, in the order of their starts.
    pub runs: Vec<Run>,
    /// The puts to the trial's stream.
    pub puts: Puts,
    /// The calls that read it, and those that save a position in it.
    pub reads: Reads,
    /// Who has put the records.
    pub producer: Producer,
    /// `None` if there is no consumer, or if its lines count instead.
    pub output: Option<Output>,
    /// The shards that were open when the trial began.
    pub first_shards: BTreeSet<Name>,
    /// Whether a worker was paused until another one had saved a position in its shard.
    pub has_outlived_lease: bool,
}

/// The kinds of producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Producer {
    /// A program that is judged by its calls.
    #[default]
    Witnessed,
    /// A program that is judged by its lines.
    WithLines,
    /// The trial itself.
    Trial,
}

/// A program, from one start to its end.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// Whether it is a run of a consumer.
    pub is_consumer: bool,
    /// `None` while it runs.
    pub end: Option<End>,
    /// It had the time to resend the records whose last call has at most this number.
    pub settled: u64,
    /// Whether a call has failed in a way that a retry may cure.
    pub has_met_failure: bool,
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It exited with 0 by itself.
    Exited,
    /// It exited with an error.
    Failed,
    /// It got SIGTERM, and exited with 0.
    ShutDown,
    /// It got SIGTERM, and died of it.
    Terminated,
    /// It got SIGKILL.
    Killed,
}

impl End {
    /// Whether it may have come between two steps that belong together.
    pub fn is_abrupt(self) -> bool {
        matches!(self, End::Terminated | End::Killed)
    }
}

/// What the consumers have produced.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// In the order in which they were produced.
    pub lines: Vec<String>,
    /// For each abrupt end of a consumer, how many lines there were. It is empty if the output is
    /// the work itself, and not a report of it.
    pub kills: Vec<usize>,
}

/// Who has made a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Calls are numbered as they begin, from 1.
    pub call: u64,
    /// The name of the program.
    pub program: Name,
    /// An index into [`Testimony::runs`].
    pub run: usize,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call {} of {}", self.call, self.program)
    }
}

impl Testimony {
    /// Whether a run of a consumer has ended in one of these ways, and another one has followed.
    pub(super) fn has_restart_after(&self, ends: &[End]) -> bool {
        let consumers = self.runs.iter().filter(|run| run.is_consumer);
        let mut earlier = consumers.rev().skip(1);
        earlier.any(|run| run.end.is_some_and(|end| ends.contains(&end)))
    }
}
