//! The records, positions, keys and data of a history, for which its facts have only numbers.
//!
//! Invariant: equal values have the same number, so the promises compare numbers.

use std::ops::Index;

use tristream_client::domain::HashKey;

use super::data::abridged;
use super::interned::{Texts, Values};
use super::{
    CLIENTS, Data, History, Intent, Key, Listing, Map, Name, Place, Position, Reason, Record,
    RecordId, Seen, Set, ShardSeen, Sighting,
};

#[derive(Debug)]
pub(super) struct Store {
    pub(super) records: Vec<Record>,
    /// The number of the next record.
    pub(super) intended: u64,
    hash_keys: Map<RecordId, HashKey>,
    /// By data: the first record that has them.
    by_data: Vec<Option<RecordId>>,
    keys: Texts,
    data: Texts,
    reasons: Texts,
    positions: Values<Position>,
    sightings: Values<Sighting>,
    listings: Vec<Vec<ShardSeen>>,
}

impl Default for Store {
    fn default() -> Store {
        let mut reasons = Texts::default();
        reasons.intern(b"");
        Store {
            records: Vec::new(),
            intended: 0,
            hash_keys: Map::default(),
            by_data: Vec::new(),
            keys: Texts::default(),
            data: Texts::default(),
            reasons,
            positions: Values::default(),
            sightings: Values::default(),
            listings: Vec::new(),
        }
    }
}

impl History {
    /// A record that will be sent.
    ///
    /// # Panics
    /// If another one has the same data: reads could not tell them apart.
    pub fn intend(&mut self, key: Option<String>, data: impl AsRef<[u8]>) -> RecordId {
        self.intend_at(key, None, data)
    }

    /// The same, at a place in the key space (ExplicitHashKey).
    pub fn intend_at(
        &mut self,
        key: Option<String>,
        hash: Option<HashKey>,
        data: impl AsRef<[u8]>,
    ) -> RecordId {
        self.intend_by(Name::of(CLIENTS), Intent { key: key.as_deref(), hash, data: data.as_ref() })
    }

    /// The same, of a certain producer.
    pub fn intend_by(&mut self, sender: Name, intent: Intent<'_>) -> RecordId {
        let id = self.add_record(sender, self.store.intended, intent);
        let is_unique = self.first_with(self[id].data) == Some(id);
        assert!(is_unique, "two records of the same data: {}", intent.data.escape_ascii());
        self.store.intended += 1;
        id
    }

    /// Adds a record, whose data may be those of another.
    pub(crate) fn add_record(&mut self, sender: Name, number: u64, intent: Intent<'_>) -> RecordId {
        let key = intent.key.map(|key| self.intern_key(key));
        let data = self.intern_data(intent.data);

        let id = RecordId(self.store.records.len() as u32);
        let record = Record { key, data, sender, number, late_ms: 0, follows_in_call: false };
        self.store.records.push(record);
        self.store.hash_keys.extend(intent.hash.map(|hash| (id, hash)));
        self.store.by_data[data.index()].get_or_insert(id);
        id
    }

    /// The first call of the record is sent so long after its planned start.
    pub fn note_lateness(&mut self, id: RecordId, late_ms: u32) {
        self.store.records[id.index()].late_ms = late_ms;
    }

    /// One call has stored these records, and has promised their order for each key.
    pub fn note_order_in_call(&mut self, ids: impl IntoIterator<Item = RecordId>) {
        let mut keys = Set::default();
        for id in ids {
            let Some(key) = self[id].key else { continue };
            let follows = !keys.insert(key);
            self.note_follows_in_call(id, follows);
        }
    }

    pub(crate) fn note_follows_in_call(&mut self, id: RecordId, follows: bool) {
        self.store.records[id.index()].follows_in_call = follows;
    }

    pub(crate) fn intern_key(&mut self, key: &str) -> Key {
        Key(self.store.keys.intern(key.as_bytes()))
    }

    pub(crate) fn intern_data(&mut self, data: &[u8]) -> Data {
        let data = Data(self.store.data.intern(&abridged(data)));
        self.store.by_data.resize(self.store.data.len(), None);
        data
    }

    pub(crate) fn intern_reason(&mut self, why: &str) -> Reason {
        Reason(self.store.reasons.intern(why.as_bytes()))
    }

    pub(crate) fn intern_place(&mut self, position: Position) -> Place {
        Place(self.store.positions.intern(position))
    }

    pub(crate) fn intern_sighting(&mut self, position: Position, key: &str, data: &[u8]) -> Seen {
        let place = self.intern_place(position);
        let key = self.intern_key(key);
        let data = self.intern_data(data);
        Seen(self.store.sightings.intern(Sighting { place, key, data }))
    }

    pub(crate) fn add_listing(&mut self, shards: Vec<ShardSeen>) -> Listing {
        self.store.listings.push(shards);
        Listing(self.store.listings.len() as u32 - 1)
    }

    /// All records, by id.
    pub fn records(&self) -> &[Record] {
        &self.store.records
    }

    /// The ids of all records.
    pub(crate) fn ids(&self) -> impl DoubleEndedIterator<Item = RecordId> + use<> {
        (0..self.store.records.len() as u32).map(RecordId)
    }

    /// The contents of a record.
    pub fn intent(&self, id: RecordId) -> Intent<'_> {
        let Record { key, data, .. } = self[id];
        Intent { key: key.map(|key| &self[key]), hash: self.hash_key(id), data: &self[data] }
    }

    pub(crate) fn hash_key(&self, id: RecordId) -> Option<HashKey> {
        self.store.hash_keys.get(&id).copied()
    }

    /// The record with these data; none if no client meant to put one, or it is forgotten.
    pub fn find(&self, data: &[u8]) -> Option<RecordId> {
        self.first_with(Data(self.store.data.find(&abridged(data))?))
    }

    /// The record with this [`Record::number`], unless it is forgotten. Not for recordings.
    pub fn numbered(&self, number: u64) -> Option<RecordId> {
        let index = self.store.records.binary_search_by_key(&number, |record| record.number);
        index.ok().map(|index| RecordId(index as u32))
    }

    pub(crate) fn first_with(&self, data: Data) -> Option<RecordId> {
        self.store.by_data[data.index()]
    }

    /// The record that a reader got; none if no client meant to put it.
    pub fn record_of(&self, seen: Seen) -> Option<RecordId> {
        let matched = self.recorded.as_ref().and_then(|recorded| recorded.matched(seen));
        matched.or_else(|| self.first_with(self[seen].data))
    }

    /// Whether a reader got this record, under its key.
    pub(crate) fn is_intact(&self, seen: Seen, id: RecordId) -> bool {
        self.record_of(seen) == Some(id) && self[id].key.is_none_or(|key| key == self[seen].key)
    }

    /// Where a reader got a record.
    pub fn position(&self, seen: Seen) -> &Position {
        &self[self[seen].place]
    }

    /// The place of a position that an event has named.
    pub(crate) fn place_of(&self, position: &Position) -> Option<Place> {
        self.store.positions.find(position).map(Place)
    }

    /// Every position that an event has named, by place.
    pub fn positions(&self) -> &[Position] {
        self.store.positions.all()
    }

    /// Everything that a reader has got, once.
    pub(crate) fn sightings(&self) -> impl ExactSizeIterator<Item = Seen> + use<> {
        (0..self.store.sightings.all().len() as u32).map(Seen)
    }

    pub(crate) fn key_count(&self) -> usize {
        self.store.keys.len()
    }

    /// All lists of shards, oldest first.
    pub fn listings(&self) -> &[Vec<ShardSeen>] {
        &self.store.listings
    }
}

impl Index<RecordId> for History {
    type Output = Record;

    fn index(&self, id: RecordId) -> &Record {
        &self.store.records[id.index()]
    }
}

impl Index<Place> for History {
    type Output = Position;

    fn index(&self, place: Place) -> &Position {
        &self.store.positions.all()[place.index()]
    }
}

impl Index<Seen> for History {
    type Output = Sighting;

    fn index(&self, seen: Seen) -> &Sighting {
        &self.store.sightings.all()[seen.index()]
    }
}

impl Index<Key> for History {
    type Output = str;

    fn index(&self, key: Key) -> &str {
        self.store.keys.text(key.0)
    }
}

impl Index<Data> for History {
    type Output = [u8];

    fn index(&self, data: Data) -> &[u8] {
        self.store.data.get(data.0)
    }
}

impl Index<Reason> for History {
    type Output = str;

    fn index(&self, reason: Reason) -> &str {
        self.store.reasons.text(reason.0)
    }
}

impl Index<Listing> for History {
    type Output = [ShardSeen];

    fn index(&self, listing: Listing) -> &[ShardSeen] {
        &self.store.listings[listing.index()]
    }
}
