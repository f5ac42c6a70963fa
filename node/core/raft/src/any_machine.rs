//! `AnyMachine`: a group's state machine without its type.
//!
//! Must not know what a command means.

use std::any::Any;

use bytes::Bytes;
use parking_lot::Mutex;
use tristream_log::EntryId;

use crate::{Machine, MachineError};

/// A `Machine` without its type, so that openraft is compiled once for all of them.
pub(crate) trait AnyMachine: Send {
    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<Box<dyn Any + Send>, MachineError>;
    fn advance(&mut self, at: EntryId);
    fn checkpoint(&self) -> Result<Bytes, MachineError>;
    fn restore(&mut self, checkpoint: Bytes) -> Result<(), MachineError>;
    fn checkpoint_every_bytes(&self) -> u64;
    fn purgeable(&self) -> Option<u64>;
    fn initial(&self) -> Option<Box<Mutex<dyn AnyMachine>>>;
}

impl<M: Machine> AnyMachine for M {
    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<Box<dyn Any + Send>, MachineError> {
        Ok(Box::new(Machine::apply(self, at, command)?))
    }

    fn advance(&mut self, at: EntryId) {
        Machine::advance(self, at);
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        Machine::checkpoint(self)
    }

    fn restore(&mut self, checkpoint: Bytes) -> Result<(), MachineError> {
        Machine::restore(self, checkpoint)
    }

    fn checkpoint_every_bytes(&self) -> u64 {
        Machine::checkpoint_every_bytes(self)
    }

    fn purgeable(&self) -> Option<u64> {
        Machine::purgeable(self)
    }

    fn initial(&self) -> Option<Box<Mutex<dyn AnyMachine>>> {
        Some(Box::new(Mutex::new(Machine::initial(self)?)))
    }
}
