//! Ordered rows of bytes, and drafts of changes to them. Must not know what a row means.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// Rows in the order of a scan.
pub type Scan<'a> = Box<dyn Iterator<Item = io::Result<Row>> + 'a>;

/// The new value of each changed row, or `None` if it is deleted.
pub type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// By ascending key.
    Forward,
    /// By descending key.
    Backward,
}

impl Direction {
    /// Puts ascending `items` in this order.
    pub fn order<'a, T>(
        self,
        items: impl DoubleEndedIterator<Item = T> + 'a,
    ) -> Box<dyn Iterator<Item = T> + 'a> {
        match self {
            Direction::Forward => Box::new(items),
            Direction::Backward => Box::new(items.rev()),
        }
    }
}

/// Rows, ordered by the bytes of their keys.
pub trait Rows {
    /// The value of a row.
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;

    /// The rows with `from <= key < to`. There are none if `from >= to`.
    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_>;
}

impl Rows for BTreeMap<Bytes, Bytes> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_> {
        let rows = self.range::<[u8], _>((Included(from), Excluded(to.max(from))));
        direction.order(rows.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}

/// Rows with changes that are not stored yet. Reads see the changes.
pub struct Draft<'a> {
    base: &'a dyn Rows,
    changes: Changes,
}

impl<'a> Draft<'a> {
    /// A draft without changes. `base` may be another draft.
    pub fn new(base: &'a dyn Rows) -> Draft<'a> {
        Draft { base, changes: Changes::new() }
    }

    /// Sets a row.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.insert(key.into(), Some(value.into()));
    }

    /// Deletes a row.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.changes.insert(key.into(), None);
    }

    /// Adds the changes of a draft that was based on this one.
    pub fn extend(&mut self, changes: Changes) {
        self.changes.extend(changes);
    }

    /// The changes.
    pub fn into_changes(self) -> Changes {
        self.changes
    }
}

impl Rows for Draft<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.changes.get(key).map_or_else(|| self.base.get(key), |value| Ok(value.clone()))
    }

    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_> {
        let changes = self.changes.range::<[u8], _>((Included(from), Excluded(to.max(from))));
        let mut changes = direction.order(changes).peekable();
        let mut base = self.base.scan(from, to, direction).peekable();
        Box::new(std::iter::from_fn(move || {
            loop {
                let Some(&(changed, value)) = changes.peek() else { return base.next() };
                match base.peek() {
                    Some(Ok((key, _))) if key == changed => drop(base.next()),
                    Some(Ok((key, _))) if (key > changed) == (direction == Direction::Forward) => {}
                    Some(_) => return base.next(),
                    None => {}
                }
                changes.next();
                if let Some(value) = value {
                    return Some(Ok((changed.clone(), value.clone())));
                }
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_draft_reads_like_the_rows_after_its_changes(
            base in btree_map(0..12_u8, any::<u8>(), 0..12),
            changes in btree_map(0..12_u8, any::<Option<u8>>(), 0..12),
            from in 0..13_u8,
            to in 0..13_u8,
        ) {
            let bytes = |byte: u8| Bytes::from(vec![byte]);
            let base: BTreeMap<_, _> = base.into_iter().map(|(k, v)| (bytes(k), bytes(v))).collect();
            let mut draft = Draft::new(&base);
            let mut after = base.clone();
            for (key, value) in changes {
                draft.extend([(bytes(key), value.map(bytes))].into());
                match value {
                    Some(value) => after.insert(bytes(key), bytes(value)),
                    None => after.remove(&bytes(key)),
                };
            }
            prop_assert_eq!(draft.get(&[from]).unwrap(), Rows::get(&after, &[from]).unwrap());
            for direction in [Direction::Forward, Direction::Backward] {
                let all = |rows: &dyn Rows| rows.scan(&[from], &[to], direction).flatten().collect::<Vec<_>>();
                prop_assert_eq!(all(&draft), all(&after));
            }
        }
    }
}
