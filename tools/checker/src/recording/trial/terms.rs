//! What is demanded of an application.

use super::mistakes::Kind;

/// The contract by which an application is judged. The default allows no mistake.
#[derive(Clone, Debug, Default)]
pub struct Terms {
    /// A record that a consumer has not reached is a mistake.
    pub all_processed: bool,
    /// A consumer may repeat records after a restart, and a producer may resend a record that was
    /// not acknowledged.
    pub is_at_least_once: bool,
    /// A record that is stored twice by a retry must be processed once.
    pub is_idempotent: bool,
    /// A producer without lines intends the order in which its records first appear in calls.
    pub puts_are_ordered: bool,
    /// The order of a consumer's output means nothing.
    pub output_is_unordered: bool,
    /// Mistakes that the user accepts.
    pub allowed: Vec<Kind>,
    /// A program may stop before it has finished its work.
    pub accepts_unfinished: bool,
    /// Set if `tristream trial` has stopped and killed the programs.
    pub interventions: Option<Interventions>,
}

/// What a trial knows and the programs' lines do not show. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Interventions {
    /// When the last fault was over. The end of the trial may have interrupted any later call.
    pub calm_ms: u64,
    /// When a consumer was told that its iterator had expired.
    pub expired_ms: Option<u64>,
}
