//! When each fault began and ended, in words, for the recording of a run.
//!
//! Invariant: each entry has its place in the order of the history's events.

use super::notes;
use super::schedule::Fault;
use tristream_checker::history::{Shared, with};
use tristream_checker::recording::FaultNote;

/// The faults so far.
pub(super) struct FaultLog {
    history: Shared,
    notes: Vec<FaultNote>,
}

impl FaultLog {
    /// Beside this history.
    pub(super) fn new(history: &Shared) -> FaultLog {
        FaultLog { history: history.clone(), notes: Vec::new() }
    }

    pub(super) fn begins(&mut self, fault: &Fault) {
        self.note(format!("begins: {fault}"));
        with(&self.history, |history| history.note(notes::fault_begins(fault)));
    }

    pub(super) fn over(&mut self, fault: &Fault) {
        self.note(format!("over: {fault}"));
        with(&self.history, |history| history.note(notes::fault_ends(fault)));
    }

    fn note(&mut self, what: String) {
        let (after, at) = with(&self.history, |history| (history.events().len(), history.age()));
        self.notes.push(FaultNote { after, at, what });
    }

    pub(super) fn notes(&self) -> &[FaultNote] {
        &self.notes
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::Schedule;
    use super::*;
    use tristream_checker::history::Event;

    #[test]
    fn faults_have_their_places_in_the_order() {
        let history: Shared = Shared::default();
        let mut log = FaultLog::new(&history);
        let fault = Schedule::new(1).next().fault;
        log.begins(&fault);
        with(&history, |history| {
            let id = history.intend(None, "a");
            history.push(Event::Sent(id));
        });
        log.over(&fault);
        let fault_notes =
            log.notes().iter().map(|fault_note| (fault_note.after, fault_note.what.clone()));
        let expected = [(0, format!("begins: {fault}")), (1, format!("over: {fault}"))];
        assert_eq!(fault_notes.collect::<Vec<_>>(), expected);
    }
}
