//! What happened in a run, before anything is judged.

use crate::load::call_log::Experience;
use crate::load::slow_seconds::SlowSeconds;
use crate::run::fault_window::Injected;
use crate::run::observations::{Death, Foreign};
use crate::run::overload::Throughput;
use crate::run::rounds::Checker;
use crate::run::tally::Findings;

/// What a run hands to the verdict, beside its history.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) events: Vec<Injected>,
    pub(crate) foreign_faults: Vec<Foreign>,
    pub(crate) deaths: Vec<Death>,
    pub(crate) storm_ms: u128,
    /// When the final checks of `--load-only` began, and why they could not be completed.
    pub(crate) calm_ms: u64,
    pub(crate) inconclusive: Option<String>,
    pub(crate) interrupted: bool,
    pub(crate) failures: Vec<String>,
    pub(crate) not_healed: Option<String>,
    pub(crate) producers: Vec<Experience>,
    pub(crate) slow: SlowSeconds,
    /// When the readers were stopped.
    pub(crate) readers_end_ms: u64,
    pub(crate) throughput: Option<Throughput>,
    /// The rounds so far, in a run under load.
    pub(crate) checker: Option<Checker>,
    /// The calls that failed.
    pub(crate) errors: usize,
    /// Whether the stream was read back to its end.
    pub(crate) is_read: bool,
    pub(crate) watch: Option<Findings>,
}
