//! The checkpoint of a shard's state: an on-disk format, little endian.
//!
//! ```text
//! 1: format u8 | records u64 | bytes u64 | last arrival u64
//!    has applied u8 | term, node, index u64
//! 2: as 1, then
//!    has newest u8 | index, arrival u64 | count u32
//!    is open u8 | creation second, index u64
//!    is sealed u8 | closed second, last arrival, end u64
//!    parents u8, per parent: shard u32 | upto u64
//!    rows (dedupe_window.rs), to the end
//! 3: as 2, but after the parents: is trimmed u8 | trimmed u64
//! 4: as 3, but before the rows: fence u32 | encrypted from u64 | epochs u32, per epoch: epoch u32 | last entry u64
//! 5: as 4, but before the rows: counter, second u64 of the last expired record
//! 6: format u8 | ArchivedShard, length-delimited | a checkpoint of format 3 to 5. Only with an archive.
//! ```
//!
//! Fields that do not apply are zeros. Older formats can be read: 1 is that of a shard without
//! parents, open and with an empty dedupe window; 2 that of a shard that is not trimmed. Only
//! shards of streams with data keys write format 4, and only those that have applied an Expire
//! command write format 5, so that older nodes can read the checkpoints of all other shards. Must
//! not know when a checkpoint is made.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use prost::Message;
use tristream_log::EntryId;
use tristream_proto::domain::{NodeId, RecordPosition, SequenceNumber, ShardId, Timestamp};
use tristream_proto::wire::ArchivedShard;

use super::{Appended, Opened, Sealed, ShardMachine};
use crate::shard::dedupe_window::{DedupeWindow, Rows};
use crate::shard::keys::KeyUse;

const FORMAT_PLAIN: u8 = 1;
const FORMAT_WHOLE: u8 = 2;
const FORMAT: u8 = 3;
const FORMAT_WITH_KEYS: u8 = 4;
const FORMAT_WITH_EXPIRED: u8 = 5;
const FORMAT_WITH_ARCHIVE: u8 = 6;

pub(super) fn encode(machine: &ShardMachine) -> Bytes {
    let rows = machine.window.encode();
    let mut out = BytesMut::with_capacity(256 + rows.len());
    if let Some(archived) = &machine.archived {
        out.put_u8(FORMAT_WITH_ARCHIVE);
        out.put_slice(&archived.encode_length_delimited_to_vec());
    }

    let keys = Some(&machine.key_use)
        .filter(|keys| **keys != KeyUse::default() || machine.expired.is_some());
    out.put_u8(match (machine.expired, keys) {
        (Some(_), _) => FORMAT_WITH_EXPIRED,
        (None, Some(_)) => FORMAT_WITH_KEYS,
        (None, None) => FORMAT,
    });

    out.put_u64_le(machine.records);
    out.put_u64_le(machine.bytes);
    out.put_u64_le(machine.last_arrival.0);

    let applied = machine.applied.unwrap_or_default();
    out.put_u8(machine.applied.is_some().into());
    out.put_u64_le(applied.term);
    out.put_u64_le(applied.node.0);
    out.put_u64_le(applied.index);

    out.put_u8(machine.newest.is_some().into());
    out.put_u64_le(machine.newest.map_or(0, |newest| newest.first.position().index));
    out.put_u64_le(machine.newest.map_or(0, |newest| newest.arrival.0));
    out.put_u32_le(machine.newest.map_or(0, |newest| newest.count));

    out.put_u8(machine.opened.is_some().into());
    out.put_u64_le(machine.opened.map_or(0, |opened| opened.creation_second));
    out.put_u64_le(machine.opened.map_or(0, |opened| opened.index));

    out.put_u8(machine.sealed.is_some().into());
    out.put_u64_le(machine.sealed.map_or(0, |sealed| sealed.closed_second));
    out.put_u64_le(machine.sealed.map_or(0, |sealed| sealed.last_arrival.0));
    out.put_u64_le(machine.sealed.map_or(0, |sealed| sealed.end));

    // A shard has at most two parents, so the count fits into a byte.
    out.put_u8(machine.parents.len() as u8);
    for (parent, upto) in &machine.parents {
        out.put_u32_le(parent.index());
        out.put_u64_le(*upto);
    }

    out.put_u8(machine.trimmed.is_some().into());
    out.put_u64_le(machine.trimmed.unwrap_or_default());

    if let Some(KeyUse { fence, encrypted_from, used }) = keys {
        out.put_u32_le(*fence);
        out.put_u64_le(*encrypted_from);
        out.put_u32_le(used.len() as u32);
        for (epoch, last) in used {
            out.put_u32_le(*epoch);
            out.put_u64_le(*last);
        }
    }

    if let Some((counter, second)) = machine.expired {
        out.put_u64_le(counter);
        out.put_u64_le(second);
    }

    out.put_slice(&rows);
    out.freeze()
}

/// Decodes a checkpoint of `machine`'s shard.
pub(super) fn decode(machine: &ShardMachine, from: Bytes) -> Result<ShardMachine, String> {
    let length = from.len();
    let format = from.first().copied();
    let bad = |why: &dyn std::fmt::Display| {
        format!(
            "not a shard checkpoint of format 1 to {FORMAT_WITH_ARCHIVE}: {length} bytes, format {format:?}: \
             {why}"
        )
    };

    let mut rest = from;
    let mut archived = None;
    if format == Some(FORMAT_WITH_ARCHIVE) {
        rest.advance(1);
        archived =
            Some(ArchivedShard::decode_length_delimited(&mut rest).map_err(|it| bad(&it))?.into());
    }

    let restored = match rest.first().copied() {
        Some(FORMAT_PLAIN) => counters(machine, &mut rest).map(|state| (state, None)),
        Some(FORMAT_WHOLE) => {
            whole(machine, &mut rest).map(|state| (state, Some(rest.split_off(0))))
        }
        Some(FORMAT) => trimmed(machine, &mut rest).map(|state| (state, Some(rest.split_off(0)))),
        Some(FORMAT_WITH_KEYS) => {
            with_keys(machine, &mut rest).map(|state| (state, Some(rest.split_off(0))))
        }
        Some(FORMAT_WITH_EXPIRED) => {
            with_expired(machine, &mut rest).map(|state| (state, Some(rest.split_off(0))))
        }
        _ => return Err(bad(&"unknown format")),
    };
    let (mut state, rows) = restored.map_err(|error| bad(&error))?;

    if rest.has_remaining() {
        return Err(bad(&"bytes at its end"));
    }
    if let Some(rows) = rows {
        state.window = Rows::decode(&rows).map_err(|error| bad(&error))?.into_window();
    }
    Ok(ShardMachine { archived, ..state })
}

fn counters(machine: &ShardMachine, from: &mut Bytes) -> Result<ShardMachine, TryGetError> {
    from.try_get_u8()?;
    let records = from.try_get_u64_le()?;
    let bytes = from.try_get_u64_le()?;
    let last_arrival = Timestamp(from.try_get_u64_le()?);
    let has_applied = from.try_get_u8()? == 1;
    let term = from.try_get_u64_le()?;
    let node = NodeId(from.try_get_u64_le()?);
    let id = EntryId { term, node, index: from.try_get_u64_le()? };
    let applied = has_applied.then_some(id);
    Ok(ShardMachine {
        records,
        bytes,
        last_arrival,
        applied,
        newest: None,
        sealed: None,
        trimmed: None,
        expired: None,
        window: DedupeWindow::default(),
        key_use: KeyUse::default(),
        ..machine.clone()
    })
}

fn whole(machine: &ShardMachine, from: &mut Bytes) -> Result<ShardMachine, TryGetError> {
    let mut state = counters(machine, from)?;
    let has_newest = from.try_get_u8()? == 1;
    let index = from.try_get_u64_le()?;
    let arrival = Timestamp(from.try_get_u64_le()?);
    let count = from.try_get_u32_le()?;
    let is_open = from.try_get_u8()? == 1;
    let creation_second = from.try_get_u64_le()?;
    let opened_index = from.try_get_u64_le()?;
    state.opened = is_open.then_some(Opened { creation_second, index: opened_index });
    let first = SequenceNumber {
        creation_second,
        shard: machine.shard,
        counter: RecordPosition { index, position: 0 }.counter(),
        record_second: arrival.seconds(),
    };
    state.newest = has_newest.then_some(Appended { first, arrival, count });
    let is_sealed = from.try_get_u8()? == 1;
    let sealed = Sealed {
        closed_second: from.try_get_u64_le()?,
        last_arrival: Timestamp(from.try_get_u64_le()?),
        end: from.try_get_u64_le()?,
    };
    state.sealed = is_sealed.then_some(sealed);
    let mut parents = vec![];
    for _ in 0..from.try_get_u8()? {
        let parent = ShardId::from(from.try_get_u32_le()?);
        parents.push((parent, from.try_get_u64_le()?));
    }
    state.parents = parents;
    Ok(state)
}

fn trimmed(machine: &ShardMachine, from: &mut Bytes) -> Result<ShardMachine, TryGetError> {
    let state = whole(machine, from)?;
    let is_trimmed = from.try_get_u8()? == 1;
    let upto = from.try_get_u64_le()?;
    Ok(ShardMachine { trimmed: is_trimmed.then_some(upto), ..state })
}

fn with_keys(machine: &ShardMachine, from: &mut Bytes) -> Result<ShardMachine, TryGetError> {
    let mut state = trimmed(machine, from)?;
    state.key_use.fence = from.try_get_u32_le()?;
    state.key_use.encrypted_from = from.try_get_u64_le()?;
    for _ in 0..from.try_get_u32_le()? {
        state.key_use.used.insert(from.try_get_u32_le()?, from.try_get_u64_le()?);
    }
    Ok(state)
}

fn with_expired(machine: &ShardMachine, from: &mut Bytes) -> Result<ShardMachine, TryGetError> {
    let state = with_keys(machine, from)?;
    Ok(ShardMachine { expired: Some((from.try_get_u64_le()?, from.try_get_u64_le()?)), ..state })
}
