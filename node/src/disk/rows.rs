//! Ordered rows that need not outlive the process: in sled on a real disk, and in memory on a simulated one.
//!
//! Invariant: a store begins empty, so it needs no flush and no recovery. Every failure of sled, including a panic at a
//! damaged file, is an `io::Error`. Must not know what a row means.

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
pub(super) struct Sled(sled::Db);

impl Sled {
    /// Deletes everything in `dir`, and opens an empty store there.
    pub(super) fn open(dir: &Path) -> io::Result<Sled> {
        // A former store may still be open. It deletes its own directory later, so the new one needs another name.
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let _ = std::fs::remove_dir_all(dir);
        let name = format!("{}-{}", std::process::id(), OPENED.fetch_add(1, Ordering::Relaxed));
        RealDisk.create_dir_all(dir)?;
        let config = sled::Config::new().path(dir.join(name)).create_new(true).temporary(true);
        guarded(|| config.flush_every_ms(None).cache_capacity(CACHE_BYTES).open()).map(Sled)
    }
}

fn guarded<T>(call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    let result = catch_unwind(AssertUnwindSafe(call));
    Ok(result.map_err(|_| io::Error::other("sled panicked"))??)
}

impl Rows for Sled {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(guarded(|| self.0.get(key))?.map(Bytes::from_owner))
    }

    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        let mut rows = direction.order(self.0.range(from..to));
        let rows = std::iter::from_fn(move || guarded(|| rows.next().transpose()).transpose());
        Box::new(rows.map(|row| row.map(|(k, v)| (Bytes::from_owner(k), Bytes::from_owner(v)))))
    }
}

impl RowStore for Sled {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<Option<usize>> {
        let former = guarded(|| match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(key),
        });
        Ok(former?.map(|value| value.len()))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn sled_behaves_like_the_map_that_simulations_use() {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), SmallRng::seed_from_u64(1));
        let (mut sled, mut map) = (Sled::open(dir.path()).unwrap(), BTreeMap::new());
        // Long values make sled split and merge its pages. Keys are prefixes of each other, and end in 0 or 255.
        let key = |random: &mut SmallRng| -> Vec<u8> {
            (0..random.random_range(1..6))
                .map(|_| [0, 1, 7, 255][random.random_range(0..4)])
                .collect()
        };
        for step in 0..4_000_u32 {
            let (from, to) = (key(&mut random), key(&mut random));
            let value = vec![step as u8; random.random_range(0..900)];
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
    fn a_store_begins_empty_and_outlives_the_former_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut former = Sled::open(dir.path()).unwrap();
        former.set(b"key", Some(b"value")).unwrap();
        former.0.flush().unwrap();
        let store = Sled::open(dir.path()).unwrap();
        drop(former);
        assert_eq!(Rows::get(&store, b"key").unwrap(), None);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
