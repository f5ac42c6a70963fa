//! The machine of the tables' group: applies batches to the rows, the remembered calls and the
//! queues.
//!
//! Invariants: a batch takes effect only on the state on which it was evaluated. The store is
//! derived state, which the newest checkpoint and the entries after it rebuild. Must not know what
//! a row means.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tristream_base::disk::RowStore;
use tristream_base::planted;
use tristream_log::EntryId;
use tristream_raft::{self as raft, MachineError};
use tristream_tables::{Direction, Rows, Scan, Sizes};

use super::batch::{Batch, Row};
use super::blocking;
use super::calls::Calls;

/// The disk's store, as the evaluator of calls reads it.
struct Store(Box<dyn RowStore>);

impl Rows for Store {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.value(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], direction: Direction) -> Scan<'_> {
        direction.order(self.0.rows(from, to))
    }
}

/// Opens a new, empty store.
pub type OpenStore = Arc<dyn Fn() -> io::Result<Box<dyn RowStore>> + Send + Sync>;

/// The least bytes of commands between two checkpoints.
const REPLAYED_BYTES_MIN: u64 = 64 << 10;
/// Every key is less than this.
const KEY_END: [u8; 64] = [0xff; 64];
/// A larger batch is applied as blocking work.
const QUICK_ROWS_MAX: usize = 64;

/// The state of the group on this node.
pub(super) struct Machine {
    open_store: OpenStore,
    store: Store,
    /// The size of all keys and values.
    bytes: u64,
    pub(super) sizes: Sizes,
    pub(super) calls: Calls,
    pub(super) queues: tristream_queues::State,
    /// See [`Batch::version`].
    pub(super) version: u64,
    /// See [`Batch::time_ms`].
    pub(super) time_ms: u64,
    /// The index of the last applied entry.
    applied: Option<u64>,
}

impl Machine {
    pub(super) fn new(open_store: OpenStore) -> io::Result<Machine> {
        let store = Store(blocking(&*open_store)?);
        let calls = Calls::default();
        Ok(Machine {
            open_store,
            store,
            bytes: 0,
            sizes: Sizes::default(),
            calls,
            queues: Default::default(),
            version: 0,
            time_ms: 0,
            applied: None,
        })
    }

    pub(super) fn in_memory() -> io::Result<Machine> {
        Machine::new(Arc::new(|| Ok(Box::new(BTreeMap::new()))))
    }

    pub(super) fn rows(&self) -> &dyn Rows {
        &self.store
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A checkpoint without the remembered calls.
    pub(super) fn export(&self) -> io::Result<Bytes> {
        Ok(self.all_rows()?.encode_to_vec().into())
    }

    fn all_rows(&self) -> io::Result<Batch> {
        let rows = self.store.scan(&[], &KEY_END, Direction::Forward);
        let rows = rows.map(|row| row.map(|(key, value)| Row { key, value: Some(value) }));
        let rows: Vec<Row> = rows.collect::<io::Result<_>>()?;
        // The log is purged up to a checkpoint, so one that lacks rows would lose them for good.
        let size = |row: &Row| (row.key.len() + row.value.as_ref().map_or(0, Bytes::len)) as u64;
        if rows.iter().map(size).sum::<u64>() != self.bytes {
            return Err(io::Error::other("the store has not returned all rows"));
        }
        let calls = Vec::new();
        let queues = self.queues.checkpoint();
        Ok(Batch { version: self.version, time_ms: self.time_ms, rows, calls, queues })
    }

    fn absorb(&mut self, batch: &Batch) -> Result<(), MachineError> {
        let mut set_rows = || {
            for Row { key, value } in &batch.rows {
                let size = |len: Option<usize>| len.map_or(0, |len| (key.len() + len) as u64);
                let former = self.store.0.set(key, value.as_deref())?;
                let before = size(former);
                let after = size(value.as_ref().map(Bytes::len));
                self.bytes = (self.bytes + after).saturating_sub(before);
                self.sizes.change(key, before, after);
            }
            io::Result::Ok(())
        };
        let set = if batch.rows.len() > QUICK_ROWS_MAX { blocking(set_rows) } else { set_rows() };
        set.map_err(failed)?;
        self.time_ms = batch.time_ms;
        self.calls.add(&batch.calls, batch.time_ms).map_err(failed)
    }
}

fn failed(error: impl std::fmt::Display) -> MachineError {
    MachineError(format!("the tables: {error}"))
}

impl raft::Machine for Machine {
    /// Whether the batch took effect.
    type Reply = bool;

    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<bool, MachineError> {
        let batch = Batch::decode(command.clone()).map_err(failed)?;
        if let Some(queues) = &batch.queues {
            self.advance(at);
            return Ok(self.queues.apply(queues));
        }
        let is_current = batch.version == self.version || planted!(EarlyUnlock);
        if is_current {
            self.absorb(&batch)?;
            self.version += 1;
        }
        self.advance(at);
        Ok(is_current)
    }

    fn advance(&mut self, at: EntryId) {
        self.applied = Some(at.index);
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        blocking(|| {
            let rows = self.all_rows().map_err(failed)?;
            let calls = self.calls.all(self.time_ms);
            Ok(Batch { calls: calls.collect(), ..rows }.encode_to_vec().into())
        })
    }

    fn restore(&mut self, checkpoint: Bytes) -> Result<(), MachineError> {
        let batch = Batch::decode(checkpoint).map_err(failed)?;
        // Readers never see a store that is filled in part.
        let mut restored = Machine::new(self.open_store.clone()).map_err(failed)?;
        restored.absorb(&batch)?;
        restored.queues =
            batch.queues.as_ref().map(tristream_queues::State::restore).unwrap_or_default();
        *self = Machine { version: batch.version, ..restored };
        Ok(())
    }

    /// In proportion to the state, so that checkpoints at most double the bytes that are written.
    fn checkpoint_every_bytes(&self) -> u64 {
        REPLAYED_BYTES_MIN.max(self.bytes + self.calls.bytes() as u64 + self.queues.bytes())
    }

    /// A checkpoint holds the whole state, so no applied entry is needed. It is `None` from a
    /// restore to the next entry.
    fn purgeable(&self) -> Option<u64> {
        self.applied
    }
}

#[cfg(test)]
mod tests {
    use raft::Machine as _;
    use tristream_proto::domain::NodeId;
    use tristream_tables::Response;

    use super::super::{CallId, batch};
    use super::*;

    const AT: EntryId = EntryId { term: 1, node: NodeId(1), index: 1 };

    fn batch(version: u64, rows: &[(&'static str, Option<&'static str>)]) -> Bytes {
        let row = |&(key, value): &(&'static str, Option<&'static str>)| Row {
            key: key.into(),
            value: value.map(Bytes::from),
        };
        let response = Response { status: 200, body: "{}".into() };
        let calls = vec![batch::Call::new(CallId([version as u8; 16]), &response)];
        let rows = rows.iter().map(row).collect();
        Batch { version, time_ms: 5 * (version + 1), rows, calls, queues: None }
            .encode_to_vec()
            .into()
    }

    #[test]
    fn a_batch_that_was_evaluated_on_another_state_is_void() {
        let mut machine = Machine::in_memory().unwrap();
        assert!(machine.apply(AT, &batch(0, &[("a", Some("1"))])).unwrap());
        let before = machine.checkpoint().unwrap();
        for version in [0, 2] {
            assert!(!machine.apply(AT, &batch(version, &[("a", None)])).unwrap());
        }
        assert_eq!(machine.checkpoint().unwrap(), before);
    }

    #[test]
    fn a_checkpoint_replaces_rows_and_calls_and_keeps_its_format() {
        let mut machine = Machine::in_memory().unwrap();
        let mut other = Machine::in_memory().unwrap();
        machine.apply(AT, &batch(0, &[("a", Some("1")), ("b", Some("22"))])).unwrap();
        machine.apply(AT, &batch(1, &[("a", None), ("b", Some(""))])).unwrap();
        other.apply(AT, &batch(0, &[("c", Some("3"))])).unwrap();
        let checkpoint = machine.checkpoint().unwrap();
        let stored = [
            &b"\x08\x02\x10\x0a\x1a\x05\x0a\x01b\x12\x00"[..],
            b"\x22\x1b\x0a\x10",
            &[0; 16],
            b"\x10\xc8\x01\x1a\x02{}\x20\x05",
            b"\x22\x19\x0a\x10",
            &[1; 16],
            b"\x10\xc8\x01\x1a\x02{}",
        ];
        assert_eq!(checkpoint, stored.concat());
        other.restore(checkpoint.clone()).unwrap();
        assert_eq!((other.checkpoint().unwrap(), other.bytes()), (checkpoint, 1));
    }

    #[test]
    fn a_store_that_has_lost_a_row_gives_no_checkpoint() {
        let mut machine = Machine::in_memory().unwrap();
        machine.apply(AT, &batch(0, &[("a", Some("1"))])).unwrap();
        machine.store.0.set(b"a", None).unwrap();
        assert!(machine.checkpoint().is_err());
    }
}
