//! The events of a run as they have come, for `--save`. Pure.

use std::time::Duration;

use tristream_faults::script::{Action, EVENTS_MAX, Event};

/// Times are milliseconds since the start of the run.
#[derive(Default)]
pub(crate) struct Transcript {
    /// When the first step began.
    begun_ms: Option<u64>,
    events: Vec<Event>,
}

impl Transcript {
    /// Notes that a step begins. A long run keeps only as many events as a script may have.
    pub(crate) fn add(&mut self, now_ms: u64, step: &[Event]) {
        let offset = Duration::from_millis(now_ms - *self.begun_ms.get_or_insert(now_ms));
        if self.events.len() + step.len() <= EVENTS_MAX {
            let events = step.iter().map(|event| Event { at: offset + event.at, ..event.clone() });
            self.events.extend(events);
        }
    }

    /// Notes a change to `target` shards as one split or merge in that direction.
    pub(crate) fn add_reshard(&mut self, now_ms: u64, first_count: u16, target: usize) {
        let count = |action| self.events.iter().filter(|event| event.action == action).count();
        let shards = usize::from(first_count) + count(Action::Split) - count(Action::Merge);
        let event = if target < shards { Event::merge() } else { Event::split() };
        self.add(now_ms, &[event]);
    }

    /// By their times.
    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = self.events.clone();
        events.sort_by_key(|event| event.at);
        events
    }
}
