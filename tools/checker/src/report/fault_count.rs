//! Counts the faults that could affect the records of a recording.
//!
//! Invariant: a fault counts once, however many nodes list it and however many recorders see it.

use tristream_client::recording::FaultKind;

use super::nodes::{Fault, NOTED_WITHIN};
use super::{Span, Timeline};

/// How the id of a slow period begins. It is shown like a fault, but is only the effect of one.
pub const SLOW_PERIOD: &str = "slow-period-";

/// `faults` are sorted by their beginnings. The page counts the foreign ones separately.
pub(super) fn of(run: &Timeline<'_>, faults: &[Fault]) -> usize {
    let times = || run.history.timed().map(|(at, _)| at);
    let used = match run.rounds() {
        Some(_) => Span { from: 0, to: u64::MAX },
        None => Span { from: times().min().unwrap_or(0), to: times().max().unwrap_or(u64::MAX) },
    };
    let own = faults.iter().filter(|it| !it.foreign && !it.id.starts_with(SLOW_PERIOD));
    let faults = Vec::from_iter(own.filter(|it| it.span.touches(used)));
    let is_repeat = |place: usize, fault: &Fault| {
        faults[..place].iter().any(|earlier| fault.repeats(earlier))
            || faults.iter().any(|injected| fault.is_effect_of(injected))
    };
    let shown = faults.iter().enumerate().filter(|(place, fault)| !is_repeat(*place, fault));
    shown.count().saturating_add(run.rounds().map_or(0, |rounds| rounds.earlier_faults))
}

impl Fault {
    /// The stream to which it is confined. A recording has this only in the node's words.
    pub(super) fn stream(&self) -> Option<&str> {
        let words = self.listed_as()?;
        let rest = words.split_once(" calls to ").or_else(|| words.split_once(" puts to "));
        rest.or_else(|| words.split_once(" a record of "))?.1.split(' ').next()
    }

    /// The words of its node, if the recorder has learned of it from there.
    fn listed_as(&self) -> Option<&str> {
        self.what.strip_prefix(self.zones.first()?.as_str())?.strip_prefix(": ")
    }

    /// Whether a later recorder has found the same fault, or another node lists it too.
    fn repeats(&self, earlier: &Fault) -> bool {
        let goes_on = !earlier.ended && (&self.id, &self.what) == (&earlier.id, &earlier.what);
        let is_alike = self.listed_as().is_some() && self.listed_as() == earlier.listed_as();
        let is_at_once = self.span.from.abs_diff(earlier.span.from) <= NOTED_WITHIN
            && (!earlier.ended || self.span.touches(earlier.span));
        goes_on || is_alike && is_at_once && self.zones != earlier.zones
    }

    /// Whether it is what one recorder has seen of a fault that another has injected.
    fn is_effect_of(&self, injected: &Fault) -> bool {
        use FaultKind::{BadDisk, Down, Other, Paused, Silent, SlowDisk};
        let is_seen = |it: &Fault| it.kind == Silent || it.listed_as().is_some();
        let fits = self.kind == injected.kind
            || matches!(
                (self.kind, injected.kind),
                (Silent, Down | Paused) | (Other, SlowDisk | BadDisk)
            );
        let from = injected.span.from.saturating_sub(NOTED_WITHIN);
        is_seen(self)
            && self.stream().is_none_or(|_| injected.kind == BadDisk)
            && !is_seen(injected)
            && fits
            && self.zones.iter().all(|zone| injected.zones.contains(zone))
            && self.span.touches(Span { from, ..injected.span })
    }
}
