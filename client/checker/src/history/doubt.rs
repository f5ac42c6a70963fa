//! Shows a history as it would be if some acks had never arrived.
//!
//! Invariant: every event keeps its place, and the history is as before afterwards. Must not know why they are doubted.

use super::{Event, History};

impl History {
    /// Runs `look` while the acks at these places among the events are attempts of unknown outcome.
    pub fn doubting<T>(&mut self, places: &[usize], look: impl FnOnce(&History) -> T) -> T {
        let mut acks = Vec::new();
        for &place in places {
            let event = &mut self.events[place].event;
            if let Event::Acked(id, _) = *event {
                acks.push((place, std::mem::replace(event, Event::Unknown(id))));
            }
        }
        let seen = look(self);
        acks.into_iter().for_each(|(place, ack)| self.events[place].event = ack);
        seen
    }
}
