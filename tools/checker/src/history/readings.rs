//! What each reader has read of each shard.

use super::{Fact, History, Map, Name, Place, Seen, SequenceNumber};

/// What one reader read of one shard.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) reader: Name,
    pub(crate) shard: Name,
    /// In the order in which they came.
    pub(crate) records: Vec<Seen>,
    /// Where in the list of events each of them is.
    events: Vec<u32>,
    /// Where in the list of events it had read from the oldest record to the end, after the last
    /// put; of a recording: to what was the end when it began.
    ended: Option<usize>,
    /// Where in the list of events it began, of a recording.
    pub(crate) begun: Option<usize>,
    /// Lowest and highest number at which it met a record that is in no recording.
    pub(crate) passed: Option<(SequenceNumber, SequenceNumber)>,
}

impl History {
    /// In the order of their first events.
    pub(crate) fn readings(&self) -> Vec<Reading> {
        let mut readings = Vec::new();
        let mut indexes = Map::default();

        for (index, fact) in self.facts().enumerate() {
            let (reader, shard) = match fact {
                Fact::Read(reader, seen) | Fact::Passed(reader, seen) => {
                    (reader, self.position(seen).shard)
                }
                Fact::ReadAll(reader, shard) => (reader, shard),
                _ => continue,
            };
            let known = *indexes.entry((reader, shard)).or_insert_with(|| {
                readings.push(self.empty_reading(reader, shard));
                readings.len() - 1
            });

            let reading = &mut readings[known];
            match fact {
                Fact::Read(_, seen) => {
                    reading.records.push(seen);
                    reading.events.push(index as u32);
                }
                Fact::Passed(_, seen) => {
                    let number = self.position(seen).number;
                    let (low, high) = reading.passed.unwrap_or((number, number));
                    reading.passed = Some((low.min(number), high.max(number)));
                }
                _ => reading.ended = Some(index),
            }
        }
        readings
    }

    fn empty_reading(&self, reader: Name, shard: Name) -> Reading {
        Reading {
            reader,
            shard,
            records: Vec::new(),
            events: Vec::new(),
            ended: None,
            begun: self.beginning_of(reader).map(|beginning| beginning.after),
            passed: None,
        }
    }
}

impl Reading {
    /// Whether the reader has read the whole shard.
    pub(crate) fn is_complete(&self) -> bool {
        self.ended.is_some()
    }

    pub(crate) fn first(&self, history: &History) -> Option<SequenceNumber> {
        Some(history.position(*self.records.first()?).number)
    }

    pub(crate) fn last(&self, history: &History) -> Option<SequenceNumber> {
        Some(history.position(*self.records.last()?).number)
    }

    pub(crate) fn by_place(&self, history: &History) -> Map<Place, Seen> {
        self.records.iter().map(|seen| (history[*seen].place, *seen)).collect()
    }

    /// The event that shows that the reader, which began at the oldest record, has passed this
    /// number; none if none does.
    pub(crate) fn passed_at(&self, history: &History, number: SequenceNumber) -> Option<usize> {
        let next = self.records.partition_point(|seen| history.position(*seen).number <= number);
        self.events.get(next).map(|index| *index as usize).or(self.ended)
    }
}
