//! Ordered rows that need not outlive the process: in sled on a real disk, and in memory on a
//! simulated one.
//!
//! Invariant: a store begins empty, so it needs no flush and no recovery. Every failure of sled,
//! including a panic at a damaged file, is an `io::Error`, and so is every later call: a change
//! that was made in part is never read. Must not know what a row means.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tristream_tables::{Direction, Rows, Scan};

use super::{Disk, RealDisk};

/// The memory for sled's page cache.
const CACHE_BYTES: u64 = 16 << 20;
/// Larger values stay in memory. sled writes a page above 128 KiB to a file of its own, and deletes
/// such files so rarely that updates of one large row would fill the disk.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// Rows that can be changed.
pub trait RowStore: Rows + Send {
    /// Sets or deletes a row. Returns the length of its former value.
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<Option<usize>>;
}

impl RowStore for BTreeMap<Bytes, Bytes> {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<Option<usize>> {
        // A slice would keep the whole buffer of its entry alive.
        let former = match value {
            Some(value) => self.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)),
            None => self.remove(key),
        };
        Ok(former.map(|value| value.len()))
    }
}

/// Rows in sled. Its files are deleted when it is dropped.
pub(super) struct Sled {
    /// `None` only while the store is dropped.
    db: Option<sled::Db>,
    /// The values above [`VALUE_BYTES_MAX`]. sled has their keys, with empty values.
    large: BTreeMap<Bytes, Bytes>,
    has_failed: Cell<bool>,
}

impl Sled {
    /// Deletes everything in `dir`, and opens an empty store there.
    pub(super) fn open(dir: &Path) -> io::Result<Sled> {
        // A former store may still be open. It deletes its own directory later, so the new one
        // needs another name.
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let _ = std::fs::remove_dir_all(dir);
        let name = format!("{}-{}", std::process::id(), OPENED.fetch_add(1, Ordering::Relaxed));
        RealDisk.create_dir_all(dir)?;
        let config = sled::Config::new().path(dir.join(name)).create_new(true).temporary(true);
        let db = caught(|| config.flush_every_ms(None).cache_capacity(CACHE_BYTES).open())?;
        Ok(Sled { db: Some(db), large: BTreeMap::new(), has_failed: Cell::new(false) })
    }

    /// Calls sled, unless it has failed before. It may hang after a failure.
    fn guarded<T>(&self, call: impl FnOnce(&sled::Db) -> sled::Result<T>) -> io::Result<T> {
        let db = if self.has_failed.get() { None } else { self.db.as_ref() };
        let db = db.ok_or_else(|| io::Error::other("sled has failed before"))?;
        caught(|| call(db)).inspect_err(|_| self.has_failed.set(true))
    }

    fn value(&self, key: &[u8], stored: sled::IVec) -> Bytes {
        self.large.get(key).cloned().unwrap_or_else(|| Bytes::from_owner(stored))
    }
}

fn caught<T>(call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    let result = catch_unwind(AssertUnwindSafe(call));
    Ok(result.map_err(|_| io::Error::other("sled panicked"))??)
}

impl Drop for Sled {
    /// Dropping sled flushes it, which never returns after some failures.
    fn drop(&mut self) {
        if self.has_failed.get()
            && let Some(db) = self.db.take()
        {
            std::thread::spawn(move || drop(db));
        }
    }
}

impl Rows for Sled {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.guarded(|db| db.get(key))?.map(|stored| self.value(key, stored)))
    }

    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_> {
        let db = match &self.db {
            Some(db) if from < to => db,
            _ => return Box::new(std::iter::empty()),
        };
        let mut rows = direction.order(db.range(from..to));
        Box::new(std::iter::from_fn(move || {
            let row = self.guarded(|_| rows.next().transpose()).transpose()?;
            Some(row.map(|(key, stored)| (Bytes::copy_from_slice(&key), self.value(&key, stored))))
        }))
    }
}

impl RowStore for Sled {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<Option<usize>> {
        let large = value.filter(|value| value.len() > VALUE_BYTES_MAX);
        let former = self.guarded(|db| match value {
            Some(value) => db.insert(key, if large.is_some() { &[][..] } else { value }),
            None => db.remove(key),
        })?;
        Ok(self.large.set(key, large)?.or(former.map(|value| value.len())))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn sled_behaves_like_the_map_that_simulations_use() {
        let dir = tempfile::tempdir().unwrap();
        let mut random = SmallRng::seed_from_u64(1);
        let mut sled = Sled::open(dir.path()).unwrap();
        let mut map = BTreeMap::new();
        // Long values make sled split and merge its pages. Keys are prefixes of each other, and end
        // in 0 or 255.
        let key = |random: &mut SmallRng| -> Vec<u8> {
            (0..random.random_range(1..6))
                .map(|_| [0, 1, 7, 255][random.random_range(0..4)])
                .collect()
        };
        for step in 0..4_000_u32 {
            let from = key(&mut random);
            let to = key(&mut random);
            let value = vec![step as u8; random.random_range(0..VALUE_BYTES_MAX * 5 / 4)];
            let value = random.random_bool(if step < 2_000 { 0.9 } else { 0.2 }).then_some(&*value);
            assert_eq!(sled.set(&from, value).unwrap(), map.set(&from, value).unwrap());
            assert_eq!(Rows::get(&sled, &to).unwrap(), Rows::get(&map, &to).unwrap());
            for direction in [Direction::Forward, Direction::Backward] {
                let limit = if step % 100 == 0 { usize::MAX } else { 3 };
                let scan = |rows: &dyn Rows| -> Vec<_> {
                    rows.scan(&from, &to, direction).take(limit).map(Result::unwrap).collect()
                };
                assert!(scan(&sled) == scan(&map), "step {step}: {from:?}..{to:?} {direction:?}");
            }
        }
    }

    #[test]
    fn updates_of_a_large_row_do_not_fill_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Sled::open(dir.path()).unwrap();
        for round in 0..100 {
            store.set(b"key", Some(&vec![round; 200_000])).unwrap();
        }
        assert!(store.guarded(|db| db.size_on_disk()).unwrap() < 2 << 20);
    }

    #[test]
    fn nothing_is_read_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Sled::open(dir.path()).unwrap();
        store.set(b"key", Some(b"value")).unwrap();
        assert!(store.guarded::<()>(|_| panic!("a damaged page")).is_err());
        assert!(Rows::get(&store, b"key").is_err());
        assert!(store.set(b"key", None).is_err());
        assert!(store.scan(b"a", b"z", Direction::Forward).next().unwrap().is_err());
    }

    #[test]
    fn a_store_begins_empty_and_outlives_the_former_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut former = Sled::open(dir.path()).unwrap();
        former.set(b"key", Some(b"value")).unwrap();
        former.guarded(|db| db.flush()).unwrap();
        let store = Sled::open(dir.path()).unwrap();
        drop(former);
        assert_eq!(Rows::get(&store, b"key").unwrap(), None);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
