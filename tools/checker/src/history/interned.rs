//! Stores that keep each value once, and number the values in the order of their arrival.
//!
//! Invariant: hashes have a fixed seed, so that nothing here draws from the randomness of a
//! simulated run.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash};

use foldhash::fast::FixedState;
use hashbrown::HashTable;

/// A hash map that is quick for small keys.
pub type Map<K, V> = HashMap<K, V, FixedState>;
/// The same as a set.
pub type Set<T> = HashSet<T, FixedState>;

fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

/// Values of a fixed size.
#[derive(Debug)]
pub(super) struct Values<T> {
    all: Vec<T>,
    numbers: HashTable<u32>,
}

impl<T> Default for Values<T> {
    fn default() -> Self {
        Values { all: Vec::new(), numbers: HashTable::new() }
    }
}

impl<T: Hash + Eq> Values<T> {
    pub(super) fn intern(&mut self, value: T) -> u32 {
        self.find(&value).unwrap_or_else(|| {
            let number = self.all.len() as u32;
            let rehash = |number: &u32| hash(&self.all[*number as usize]);
            self.numbers.insert_unique(hash(&value), number, rehash);
            self.all.push(value);
            number
        })
    }

    pub(super) fn find(&self, value: &T) -> Option<u32> {
        self.numbers.find(hash(value), |number| self.all[*number as usize] == *value).copied()
    }

    pub(super) fn all(&self) -> &[T] {
        &self.all
    }
}

/// Strings of bytes, which lie one after the other.
#[derive(Debug, Default)]
pub(super) struct Texts {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    numbers: HashTable<u32>,
}

impl Texts {
    pub(super) fn intern(&mut self, text: &[u8]) -> u32 {
        self.find(text).unwrap_or_else(|| {
            let Texts { bytes, ends, numbers } = self;
            let number = ends.len() as u32;
            numbers.insert_unique(hash(text), number, |number| hash(slice(bytes, ends, *number)));
            bytes.extend_from_slice(text);
            ends.push(bytes.len());
            number
        })
    }

    pub(super) fn find(&self, text: &[u8]) -> Option<u32> {
        self.numbers.find(hash(text), |number| self.get(*number) == text).copied()
    }

    pub(super) fn get(&self, number: u32) -> &[u8] {
        slice(&self.bytes, &self.ends, number)
    }

    /// The same of a store that is given only UTF-8.
    pub(super) fn text(&self, number: u32) -> &str {
        str::from_utf8(self.get(number)).unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }
}

fn slice<'a>(bytes: &'a [u8], ends: &[usize], number: u32) -> &'a [u8] {
    let start = number.checked_sub(1).map_or(0, |before| ends[before as usize]);
    &bytes[start..ends[number as usize]]
}
