//! Iterates over the fields of a protobuf message without copying or collecting them.
//!
//! Must not know what the fields mean.

use bytes::{Buf, Bytes};

/// The value of a field.
pub(super) enum Value {
    Integer(u64),
    /// A string, bytes, or a nested message.
    Bytes(Bytes),
    /// A fixed-width number.
    Other,
}

/// The fields that have not been read yet, each with its number. Iteration also stops at a
/// malformed field.
pub(super) struct Fields(Bytes);

impl Fields {
    pub(super) fn of(message: Bytes) -> Fields {
        Fields(message)
    }

    /// The number of bytes that have not been read yet.
    pub(super) fn remaining(&self) -> usize {
        self.0.len()
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().ok()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn bytes(&mut self, length: u64) -> Option<Bytes> {
        let length = usize::try_from(length).ok().filter(|length| *length <= self.0.len())?;
        Some(self.0.split_to(length))
    }
}

impl Iterator for Fields {
    type Item = (u64, Value);

    fn next(&mut self) -> Option<(u64, Value)> {
        let tag = self.varint().filter(|tag| tag >> 3 != 0)?;
        let value = match tag & 7 {
            0 => Value::Integer(self.varint()?),
            1 => self.bytes(8).map(|_| Value::Other)?,
            2 => self.varint().and_then(|length| self.bytes(length)).map(Value::Bytes)?,
            5 => self.bytes(4).map(|_| Value::Other)?,
            _ => return None,
        };
        Some((tag >> 3, value))
    }
}
