//! What a history keeps only for its recording: who sent a record, why an attempt failed, and what
//! happened around the clients.
//!
//! Invariants: no promise reads any of it; nothing here makes a hash map, which would draw from a
//! simulated run's randomness. Must not judge.

use std::time::Duration;

use tristream_client::recording::{Note, RecordName};

use super::{Event, History, RecordId};

/// The sender of records that name none.
pub const CLIENTS: &str = "clients";
/// The recorder of notes about the whole run.
pub(crate) const LAB: &str = "lab";

/// A note, and its place among the events.
#[derive(Clone, Debug)]
pub struct Aside {
    /// How many events had happened.
    pub after: usize,
    /// When, since the history began.
    pub at: Duration,
    /// Who says it.
    pub by: &'static str,
    /// What.
    pub note: Note,
}

#[derive(Debug, Default)]
pub(super) struct Notes {
    producers: Vec<String>,
    /// By record: its place in `producers`.
    senders: Vec<Option<usize>>,
    asides: Vec<Aside>,
}

impl History {
    /// A producer sends a new call that puts the record.
    pub fn push_sent(&mut self, producer: &str, id: RecordId) {
        let Notes { producers, senders, .. } = &mut self.notes;
        let place = producers.iter().position(|known| known == producer).unwrap_or_else(|| {
            producers.push(producer.to_owned());
            producers.len() - 1
        });
        senders.resize(self.intents.len(), None);
        senders[id.0] = Some(place);
        self.push(Event::Sent(id));
    }

    /// Who sent the record.
    pub fn sender(&self, id: RecordId) -> &str {
        let place = self.notes.senders.get(id.0).copied().flatten();
        place.map_or(CLIENTS, |place| &self.notes.producers[place])
    }

    /// What the recording of this history calls the record.
    pub fn name(&self, id: RecordId) -> RecordName {
        RecordName { by: self.sender(id).to_owned(), record: id.0 as u64 }
    }

    /// An attempt has ended; `why` says why it failed, if it did.
    pub fn push_outcome(&mut self, event: Event, why: Option<String>) {
        self.push(event);
        if let Some(noted) = self.events.last_mut() {
            noted.why = why.map(String::into_boxed_str);
        }
    }

    /// Why the attempt failed that ended with the event at this place; empty if nobody said.
    pub fn why(&self, place: usize) -> &str {
        self.events[place].why.as_deref().unwrap_or_default()
    }

    /// Something happened around the clients now.
    pub fn note(&mut self, note: Note) {
        self.note_by(LAB, note);
    }

    /// Something happened at an earlier time, and has only now been noticed.
    pub fn note_at(&mut self, at: Duration, note: Note) {
        let after = self.events.partition_point(|noted| noted.at <= at);
        self.notes.asides.push(Aside { after, at, by: LAB, note });
    }

    /// A reader reads no more.
    pub fn reader_ends(&mut self, reader: &'static str) {
        self.note_by(reader, Note::End);
    }

    fn note_by(&mut self, by: &'static str, note: Note) {
        let after = self.events.len();
        let at = self.age();
        self.notes.asides.push(Aside { after, at, by, note });
    }

    /// Lets the recording say when each disk synced the record.
    pub fn note_syncs_of(&mut self, id: RecordId) {
        for copy in self.copies(id).to_vec() {
            let note = Note::Synced { zone: copy.zone.to_owned(), record: self.name(id) };
            self.notes.asides.push(Aside { after: copy.after, at: copy.since, by: LAB, note });
        }
    }

    /// All notes.
    pub fn asides(&self) -> &[Aside] {
        &self.notes.asides
    }
}
