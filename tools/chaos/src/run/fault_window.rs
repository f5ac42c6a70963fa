//! A fault that was injected, and the time in which its effects are measured. Pure.

use serde::Serialize;
use tristream_faults::script::Expect;

use crate::plan::fault::Action;
use crate::span::{OPEN, Span};

/// A fault that was injected. Times are from the start of the run.
#[derive(Clone, Debug, Serialize)]
pub struct Injected {
    /// When it began.
    pub at_ms: u64,
    /// When it was over.
    pub until_ms: u64,
    /// Its kind.
    pub kind: Action,
    /// Its description.
    pub what: String,
    /// Whether its effect was observed at each of its nodes.
    pub hit: bool,
    /// How long it took until other nodes led all shards of its nodes, if they did.
    pub failover_ms: Option<u64>,
    /// The longest time for which puts waited and their shard acknowledged nothing; `None` in a run
    /// without load.
    pub pause_ms: Option<u64>,
    /// The longest wait of any client, and the calls that failed, except at unhealthy nodes.
    pub(crate) wait_ms: Option<u64>,
    pub(crate) failed_calls: Option<u64>,
    /// The longest time in which a watched stream got no record.
    pub(crate) gap_ms: Option<u64>,
    /// Whether a signal ended it.
    pub(crate) interrupted: bool,
    /// For how long this process was stalled while it waited for new leaders.
    #[serde(skip)]
    pub(crate) stalled_ms: u64,
    #[serde(skip)]
    pub(crate) expect: Expect,
    /// As in its notes. A reshard has none.
    #[serde(skip)]
    pub(crate) id: String,
}

impl Injected {
    /// When clients could first notice it.
    pub(crate) fn onset_ms(&self) -> u64 {
        // A disk completes no sync between the request of a power loss and the loss.
        let stall =
            if self.kind.cuts_power() { tristream_faults::Kind::PowerLoss.notice() } else { None };
        self.at_ms.saturating_sub(stall.unwrap_or_default().as_millis() as u64)
    }

    /// A fault that hit, and whose effects have yet to be measured.
    pub(crate) fn new(kind: Action, what: &str, span: Span) -> Injected {
        Injected {
            at_ms: span.start,
            until_ms: span.end,
            kind,
            what: what.to_owned(),
            hit: true,
            failover_ms: None,
            pause_ms: None,
            wait_ms: None,
            failed_calls: None,
            gap_ms: None,
            interrupted: false,
            stalled_ms: 0,
            expect: Expect::default(),
            id: String::new(),
        }
    }
}

/// For each fault, the time from its beginning until the first one that begins after its end.
pub(crate) fn windows(events: &[Injected]) -> Vec<Span> {
    let next = |end| events.get(events.partition_point(|it| it.at_ms <= end));
    events
        .iter()
        .map(|it| {
            it.onset_ms()..next(it.until_ms).map_or(OPEN, |next| next.onset_ms().max(it.until_ms))
        })
        .collect()
}
