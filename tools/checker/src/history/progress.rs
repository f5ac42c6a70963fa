//! How far the acknowledgments and the readers have come. It is kept up with each event, so that a
//! run can ask often.
//!
//! Must not judge.

use super::{Fact, History, Map, Name, Position, SequenceNumber};

/// A reader that has got nothing for this long is stuck rather than slow.
const STUCK_AFTER_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Progress {
    acks: Front,
    readers: Map<Name, Front>,
}

#[derive(Debug, Default)]
struct Front {
    records: usize,
    last_ms: u64,
    /// By shard.
    highest: Map<Name, SequenceNumber>,
}

impl Front {
    fn advance(&mut self, position: Position, at_ms: u64) {
        self.records += 1;
        self.last_ms = at_ms;

        let highest = self.highest.entry(position.shard).or_default();
        *highest = position.number.max(*highest);
    }
}

impl History {
    pub(super) fn note_progress(&mut self, fact: Fact, at_ms: u64) {
        match fact {
            Fact::Acked(_, place) => {
                let position = self[place];
                self.progress.acks.advance(position, at_ms);
            }
            Fact::Read(reader, seen) => {
                let position = *self.position(seen);
                self.progress.readers.entry(reader).or_default().advance(position, at_ms);
            }
            _ => {}
        }
    }

    /// The highest acknowledged position of each shard.
    pub fn highest_acks(&self) -> Vec<Position> {
        let highest = self.progress.acks.highest.iter();
        highest.map(|(shard, number)| Position { shard: *shard, number: *number }).collect()
    }

    /// The highest number of a shard that the reader has got.
    pub fn front(&self, reader: &str, shard: Name) -> Option<SequenceNumber> {
        self.progress.readers.get(&Name::of(reader))?.highest.get(&shard).copied()
    }

    /// Whether any reader has got the record at this position, or a later one of its shard.
    pub(crate) fn is_reached(&self, position: &Position) -> bool {
        let mut fronts = self.progress.readers.values();
        fronts.any(|front| front.highest.get(&position.shard) >= Some(&position.number))
    }

    /// About how many records the slowest reader is behind, apart from those that are stuck.
    pub fn reader_lag(&self) -> usize {
        let Progress { acks, readers } = &self.progress;
        let now_ms = self.age_ms();
        let moving = readers.values().filter(|front| now_ms < front.last_ms + STUCK_AFTER_MS);
        moving.map(|front| acks.records.saturating_sub(front.records)).max().unwrap_or_default()
    }
}
