//! What happened around the clients of a history. Only its recording needs it.
//!
//! Invariant: no promise reads any of it. Must not judge.

use std::time::Duration;

use tristream_client::recording::{Note, RecordName};

use super::{History, RecordId};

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

impl History {
    /// What the recording of this history calls the record.
    pub fn name(&self, id: RecordId) -> RecordName {
        RecordName { by: self[id].sender.to_string(), record: self[id].number }
    }

    /// Something happened around the clients now.
    pub fn note(&mut self, note: Note) {
        self.note_by(LAB, note);
    }

    /// Something happened at an earlier time, and has only now been noticed.
    pub fn note_at(&mut self, at: Duration, note: Note) {
        let after = self.events_until(at.as_millis() as u64 + 1);
        self.asides.push(Aside { after, at, by: LAB, note });
    }

    /// A reader reads no more.
    pub fn reader_ends(&mut self, reader: &'static str) {
        self.note_by(reader, Note::End);
    }

    fn note_by(&mut self, by: &'static str, note: Note) {
        let after = self.events.len();
        let at = self.age();
        self.asides.push(Aside { after, at, by, note });
    }

    /// Lets the recording say when each disk synced the record.
    pub fn note_syncs_of(&mut self, id: RecordId) {
        for copy in self.copies(id).to_vec() {
            let note = Note::Synced { zone: copy.zone.to_owned(), record: self.name(id) };
            self.asides.push(Aside { after: copy.after, at: copy.since, by: LAB, note });
        }
    }

    /// All notes.
    pub fn asides(&self) -> &[Aside] {
        &self.asides
    }
}
