//! Shows a history as it would be if some acks or reads had never arrived.
//!
//! Invariant: every event keeps its place, and the history is as before afterwards. Must not know
//! why they are doubted.

use super::{Fact, History, Reason};

impl History {
    /// Runs `look` while the acks among these events are attempts of unknown outcome, and the reads
    /// among them have not happened.
    pub(crate) fn doubting<T>(&mut self, events: &[usize], look: impl FnOnce(&History) -> T) -> T {
        let mut originals = Vec::new();
        for &index in events {
            let stand_in = match self.events[index].fact {
                Fact::Acked(id, _) => Fact::Unknown(id, Reason::default()),
                // No promise depends on how often a call was repeated.
                Fact::Read(_, seen) if let Some(id) = self.record_of(seen) => Fact::SentAgain(id),
                _ => continue,
            };
            originals.push((index, std::mem::replace(&mut self.events[index].fact, stand_in)));
        }

        let seen = look(self);
        for (index, fact) in originals {
            self.events[index].fact = fact;
        }
        seen
    }
}
