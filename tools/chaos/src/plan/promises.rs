//! The promises, and what a run needs in order to test each one.

pub(crate) const SURVIVE: &str = "acked_records_survive";
pub(crate) const DURABLE: &str = "acks_are_durable";
pub(crate) const HEALS: &str = "heals_when_calm";
pub(crate) const COPIES: &str = "three_copies_again";
pub(crate) const SERVES: &str = "serves_during_faults";

// The clients that may be skipped.
pub(crate) const ITERATORS: &str = "iterator client";
pub(crate) const TABLE: &str = "lease table";
pub(crate) const GROUP: &str = "consumer group";

/// What it takes to test a promise.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Every run must test it.
    Nothing,
    /// A client that may be skipped.
    Client(&'static str),
    /// Something else, in words.
    Other(&'static str),
}

/// All promises, in the order of the terminal.
pub(crate) const PROMISES: [(&str, Needs); 17] = [
    (SURVIVE, Needs::Nothing),
    ("order_within_shard", Needs::Nothing),
    ("order_per_key", Needs::Nothing),
    ("no_phantom_records", Needs::Nothing),
    ("nothing_stored_twice", Needs::Nothing),
    ("ranges_tile", Needs::Nothing),
    (DURABLE, Needs::Other("--scenario power-loss tests it")),
    (SERVES, Needs::Other("it needs a fault in one zone that outlasts --recover-within")),
    ("tips_are_fresh", Needs::Other("it needs quorum-fsync, and a reader that reaches the end")),
    ("iterators_begin_as_asked", Needs::Client(ITERATORS)),
    ("tables_are_linearizable", Needs::Client(TABLE)),
    ("groups_deliver_in_order", Needs::Client(GROUP)),
    ("batches_repeat_whole", Needs::Client(GROUP)),
    ("old_epochs_are_fenced", Needs::Client(GROUP)),
    (COPIES, Needs::Other("no node returned the cluster's status")),
    (HEALS, Needs::Nothing),
    ("told_never_falls", Needs::Other("only the simulation sees inside the nodes")),
];
