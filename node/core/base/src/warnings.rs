//! What a node tells its operator beside the log: sentences that `tristream status` shows until
//! they are over.
//!
//! Invariant: one sentence for each subject, so their number is bounded by what can go wrong. Must
//! not know who shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_proto::wire::WarningKind;

/// How long a warning about an event is shown, and how many are shown at a time.
const EVENT_LIFE: Duration = Duration::from_secs(600);
const EVENTS_MAX: usize = 3;

/// The warnings of one node that hold now.
#[derive(Debug, Default)]
pub struct Warnings {
    by_subject: Mutex<BTreeMap<String, (WarningKind, String)>>,
    events: Mutex<Vec<(Instant, String)>>,
}

impl Warnings {
    /// Warns of `subject`, in the place of its earlier warning. `text` is a sentence without a full
    /// stop that names what is wrong, and what to do.
    pub fn set(&self, subject: &str, text: String) {
        self.set_as(subject, WarningKind::Other, text);
    }

    /// Like [`Warnings::set`], for a warning by which programs decide.
    pub fn set_as(&self, subject: &str, kind: WarningKind, text: String) {
        self.by_subject.lock().insert(subject.to_owned(), (kind, text));
    }

    /// Warns of an event for ten minutes. Returns false if the warning is shown already, or too
    /// many others are.
    pub fn note(&self, text: &str) -> bool {
        let mut events = self.events.lock();
        events.retain(|(time, _)| time.elapsed() < EVENT_LIFE);
        let is_new = events.len() < EVENTS_MAX && events.iter().all(|it| it.1 != text);
        events.extend(is_new.then(|| (Instant::now(), text.to_owned())));
        is_new
    }

    /// The trouble with `subject` is over.
    pub fn clear(&self, subject: &str) {
        self.by_subject.lock().remove(subject);
    }

    /// All that hold, in a fixed order.
    pub fn texts(&self) -> Vec<String> {
        self.with_kinds().into_iter().map(|(_, text)| text).collect()
    }

    /// The same, each with its kind.
    pub fn with_kinds(&self) -> Vec<(WarningKind, String)> {
        let events = self.events.lock();
        let recent = events.iter().filter(|it| it.0.elapsed() < EVENT_LIFE);
        let recent = recent.map(|it| (WarningKind::Other, it.1.clone()));
        self.by_subject.lock().values().cloned().chain(recent).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_warning_until_it_is_over() {
        let warnings = Warnings::default();
        warnings.set("clock", "the clock is slow".to_owned());
        warnings.set("az-b", "az-b does not answer".to_owned());
        warnings.set("clock", "the clock is fast".to_owned());
        assert_eq!(warnings.texts(), ["az-b does not answer", "the clock is fast"]);
        warnings.clear("az-b");
        warnings.clear("az-b");
        assert_eq!(warnings.texts(), ["the clock is fast"]);
    }
}
