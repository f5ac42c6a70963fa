//! Shows a history as it would be if some acks or reads had never arrived.
//!
//! Invariant: every event keeps its place, and the history is as before afterwards. Must not know
//! why they are doubted.

use super::{Event, History};

impl History {
    /// Runs `look` while the acks at these places among the events are attempts of unknown outcome,
    /// and the reads there have not happened.
    pub(crate) fn doubting<T>(&mut self, places: &[usize], look: impl FnOnce(&History) -> T) -> T {
        let mut acks = Vec::new();
        for &place in places {
            let stand_in = match &self.events[place].event {
                Event::Acked(id, _) => Event::Unknown(*id),
                // No promise depends on how often a call was repeated.
                Event::Read(_, read) if let Some(id) = self.find(&read.data) => {
                    Event::SentAgain(id)
                }
                _ => continue,
            };
            acks.push((place, std::mem::replace(&mut self.events[place].event, stand_in)));
        }
        let seen = look(self);
        acks.into_iter().for_each(|(place, ack)| self.events[place].event = ack);
        seen
    }
}
