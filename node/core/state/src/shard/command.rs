//! The commands in a shard group's log: one tag byte, then the command's own format.
//!
//! An on-disk format, little endian. Tags are only ever added, and a tag never changes its meaning.
//!
//! ```text
//! 1 Append   a batch (proto/src/domain/record.rs)
//! 2 Seal     stamp of the leader u64, in milliseconds
//! 3 Inherit  parts u8, per part: parent u32 | after u64 | upto u64 | bytes u32 | rows (dedupe_window.rs);
//!            opens u8; if 1: creation second u64 | last arrival u64 |
//!                            parents u8, per parent: shard u32 | end u64
//! 4 Trim     upto u64: the last entry whose records have expired
//! 5 Fence    epoch u32 | since u32 (keys.rs)
//! 6 Expire   as 4, then the last record that expires: counter u64 | second u64. Since cluster version 8.
//! 7 Archived ArchivedShard (proto/v1/archive.proto). Since cluster version 8.
//! 8 Claim    call 16 bytes | first attempt u64 (dedupe_window.rs). Since cluster version 10.
//! ```
//!
//! Invariant: an unknown tag is an error, never skipped. Must not know Raft or the state of a
//! shard.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tristream_proto::domain::limits::{
    BATCH_OVERHEAD_BYTES_MAX, BATCH_RECORDS_MAX, ENTRY_BYTES_MAX,
};
use tristream_proto::domain::{
    Batch, CallId, CallRun, FirstAttempt, SequenceNumber, ShardId, Timestamp,
};
use tristream_proto::wire::ArchivedShard;
use tristream_security::DataKey;

use super::keys::Cipher;
use super::{Opening, WindowPart};

const TAG_APPEND: u8 = 1;
const TAG_SEAL: u8 = 2;
const TAG_INHERIT: u8 = 3;
const TAG_TRIM: u8 = 4;
const TAG_FENCE: u8 = 5;
const TAG_EXPIRE: u8 = 6;
const TAG_ARCHIVED: u8 = 7;
const TAG_CLAIM: u8 = 8;
/// The bytes of an append besides its records: tag, batch header, length of the call list, and
/// encryption.
const OVERHEAD_BYTES: usize = 1 + 13 + 4 + Batch::ENVELOPE_BYTES + Batch::TAG_BYTES;
const _: () = assert!(OVERHEAD_BYTES <= BATCH_OVERHEAD_BYTES_MAX);
/// How many parents a child may have: two, after a merge.
const PARENTS_MAX: usize = 2;

/// The bytes are not a command that this version knows: they are damaged, or a newer version wrote
/// them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid shard command: {0}")]
pub struct CommandError(pub(super) String);

/// What a command does, without its records.
#[derive(Clone, Debug, PartialEq)]
pub enum Outline {
    /// Stores a batch of records.
    Append {
        /// The leader's timestamp.
        arrival: Timestamp,
        /// How many records: 1 to `BATCH_RECORDS_MAX`.
        count: u32,
    },
    /// Ends the shard: it accepts no more records.
    Seal {
        /// The leader's timestamp.
        stamp: Timestamp,
    },
    /// Gives a child parts of its parents' dedupe windows, or opens it.
    Inherit,
    /// Removes expired records.
    Trim {
        /// The last entry whose records have expired.
        upto: u64,
        /// The `counter` and `record_second` of the last expired record's sequence number, if the
        /// leader included them.
        last: Option<(u64, u64)>,
    },
    /// Keeps later leaders from storing records until they know a given encryption key (see
    /// `keys`).
    Fence {
        /// The key's epoch (version).
        epoch: u32,
        /// The epoch with which encryption was last turned on, or 0 if it is off.
        since: u32,
    },
    /// Says which objects of the archive hold the records.
    Archived(Box<ArchivedShard>),
    /// Notes which first attempt is the original of a retry that was stored before it arrived.
    Claim(Claim),
}

/// A first attempt, and the call whose retry has arrived before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub(super) call: CallId,
    pub(super) first_attempt: FirstAttempt,
}

/// The command that stores `batch`.
pub fn append(batch: &Batch) -> Bytes {
    bounded(batch.encode_after(&[TAG_APPEND]))
}

/// The command that stores `batch` encrypted.
pub(super) fn append_encrypted(batch: &Batch, Cipher { key, shard, salt }: Cipher) -> Bytes {
    bounded(key.encrypt(&[TAG_APPEND], batch, shard, salt))
}

fn bounded(command: Bytes) -> Bytes {
    assert!(command.len() <= ENTRY_BYTES_MAX, "the appender bounds what it gathers");
    command
}

/// The command that seals the shard.
pub fn seal(stamp: Timestamp) -> Bytes {
    let mut command = BytesMut::with_capacity(1 + 8);
    command.put_u8(TAG_SEAL);
    command.put_u64_le(stamp.0);
    command.freeze()
}

/// The command that trims the records up to entry `upto`.
pub(super) fn trim(upto: u64) -> Bytes {
    let mut command = BytesMut::with_capacity(1 + 8);
    command.put_u8(TAG_TRIM);
    command.put_u64_le(upto);
    command.freeze()
}

/// Like [`trim`], but also includes the sequence number of the last record that expires.
pub(super) fn expire(upto: u64, last: SequenceNumber) -> Bytes {
    let fields = [upto, last.counter, last.record_second].map(u64::to_le_bytes);
    [&[TAG_EXPIRE][..], fields.as_flattened()].concat().into()
}

/// The command that stores which objects hold the records.
pub(super) fn archived(archived: &ArchivedShard) -> Bytes {
    [vec![TAG_ARCHIVED], archived.encode_to_vec()].concat().into()
}

/// The command that gives a call to a first attempt.
pub(super) fn claim(Claim { call, first_attempt }: Claim) -> Bytes {
    let mark = FirstAttempt::encode(Some(first_attempt));
    [&[TAG_CLAIM][..], &call.0, &mark.to_le_bytes()].concat().into()
}

/// The command that makes later leaders wait for the data key of `epoch`.
pub(super) fn fence(epoch: u32, since: u32) -> Bytes {
    [&[TAG_FENCE][..], &epoch.to_le_bytes(), &since.to_le_bytes()].concat().into()
}

/// The command that gives a child `parts`, and opens it if there is an `opening`. An error when
/// they do not fit into an entry.
pub(super) fn inherit(
    parts: &[WindowPart],
    opening: Option<&Opening>,
) -> Result<Bytes, CommandError> {
    let parents = opening.map_or(0, |opening| opening.parents.len());
    if parts.len() > usize::from(u8::MAX) || parents > PARENTS_MAX {
        return Err(CommandError(format!("{} parts, {parents} parents", parts.len())));
    }
    let rows: usize = parts.iter().map(|part| part.rows.len()).sum();
    let mut command = BytesMut::with_capacity(rows + 64);
    command.put_u8(TAG_INHERIT);
    command.put_u8(parts.len() as u8);
    for part in parts {
        command.put_u32_le(part.parent.index());
        command.put_u64_le(part.after);
        command.put_u64_le(part.upto);
        command.put_u32_le(part.rows.len() as u32);
        command.put_slice(&part.rows);
    }
    command.put_u8(opening.is_some().into());
    if let Some(opening) = opening {
        command.put_u64_le(opening.creation_second);
        command.put_u64_le(opening.last_arrival.0);
        command.put_u8(parents as u8);
        for (parent, end) in &opening.parents {
            command.put_u32_le(parent.index());
            command.put_u64_le(*end);
        }
    }
    if command.len() > ENTRY_BYTES_MAX {
        return Err(CommandError(format!("{} bytes", command.len())));
    }
    Ok(command.freeze())
}

/// The timestamp in milliseconds that the log stores beside the command; 0 for a command without
/// one.
pub(super) fn stamp_ms(command: &[u8]) -> u64 {
    match outline(command) {
        Ok(Outline::Append { arrival, .. }) => arrival.0,
        Ok(Outline::Seal { stamp }) => stamp.0,
        // An invalid command gets no timestamp here. The error is reported when it is applied.
        Ok(
            Outline::Inherit
            | Outline::Trim { .. }
            | Outline::Fence { .. }
            | Outline::Archived(_)
            | Outline::Claim(_),
        )
        | Err(_) => 0,
    }
}

/// Whether the command stores records.
pub(super) fn is_append(command: &[u8]) -> bool {
    command.first() == Some(&TAG_APPEND)
}

/// Reads what the command does, not its records.
pub fn outline(command: &[u8]) -> Result<Outline, CommandError> {
    match command.split_first() {
        Some((&TAG_APPEND, batch)) => {
            let (arrival, count) = Batch::peek(batch).map_err(bad)?;
            if count == 0 || count as usize > BATCH_RECORDS_MAX {
                return Err(CommandError(format!("a batch of {count} records")));
            }
            Ok(Outline::Append { arrival, count })
        }

        Some((&TAG_SEAL, mut stamp)) if stamp.len() == 8 => {
            Ok(Outline::Seal { stamp: Timestamp(stamp.get_u64_le()) })
        }
        Some((&TAG_SEAL, rest)) => Err(CommandError(format!("a seal of {} bytes", rest.len()))),
        Some((&TAG_INHERIT, _)) => Ok(Outline::Inherit),
        Some((&TAG_TRIM, mut upto)) if upto.len() == 8 => {
            Ok(Outline::Trim { upto: upto.get_u64_le(), last: None })
        }
        Some((&TAG_EXPIRE, mut rest)) if rest.len() == 24 => {
            let upto = rest.get_u64_le();
            Ok(Outline::Trim { upto, last: Some((rest.get_u64_le(), rest.get_u64_le())) })
        }
        Some((&(TAG_TRIM | TAG_EXPIRE), rest)) => {
            Err(CommandError(format!("a trim of {} bytes", rest.len())))
        }

        Some((&TAG_FENCE, mut rest)) if rest.len() == 8 => {
            Ok(Outline::Fence { epoch: rest.get_u32_le(), since: rest.get_u32_le() })
        }
        Some((&TAG_FENCE, rest)) => Err(CommandError(format!("a fence of {} bytes", rest.len()))),
        Some((&TAG_ARCHIVED, rest)) => Ok(Outline::Archived(Message::decode(rest).map_err(bad)?)),

        Some((&TAG_CLAIM, mut rest)) if rest.len() == 24 => {
            let call = CallId(rest.get_u128().to_be_bytes());
            let first_attempt = FirstAttempt::decode(rest.get_u64_le());
            let first_attempt = first_attempt.ok_or_else(|| bad("a claim without a mark"))?;
            Ok(Outline::Claim(Claim { call, first_attempt }))
        }
        Some((&TAG_CLAIM, rest)) => Err(CommandError(format!("a claim of {} bytes", rest.len()))),
        Some((tag, _)) => Err(CommandError(format!("unknown tag {tag}"))),
        None => Err(CommandError("no bytes".to_owned())),
    }
}

/// The batch of an append.
pub(super) fn batch(command: &Bytes) -> Result<Batch, CommandError> {
    outline(command)?;
    Batch::decode(command.slice(1..)).map_err(bad)
}

/// The epoch of the key that a command needs. `None` unless it is an encrypted append.
pub(super) fn key_epoch(command: &[u8]) -> Result<Option<u32>, CommandError> {
    match command.split_first() {
        Some((&TAG_APPEND, batch)) => DataKey::epoch_of(batch).map_err(bad),
        _ => Ok(None),
    }
}

/// The batch of an encrypted append, if it decrypts.
pub(super) fn decrypt(command: &[u8], key: &DataKey, shard: ShardId) -> Option<Batch> {
    key.decrypt(command.get(1..)?, shard)
}

/// Decodes which calls an append's records came from, without decoding the records.
pub fn calls(command: &[u8]) -> Result<Vec<CallRun>, CommandError> {
    Batch::calls(command.get(1..).unwrap_or_default()).map_err(bad)
}

/// Whether this is the inherit command that tells a child where its parents have ended.
pub fn has_opening(command: &Bytes) -> bool {
    inheritance(command).is_ok_and(|(_, opening)| opening.is_some())
}

/// Decodes an inherit command into its window parts and its opening. The rows stay encoded.
pub(super) fn inheritance(
    command: &Bytes,
) -> Result<(Vec<WindowPart>, Option<Opening>), CommandError> {
    let mut from = command.clone();
    if from.try_get_u8() != Ok(TAG_INHERIT) {
        return Err(CommandError("not an inherit command".to_owned()));
    }
    let parts = (0..from.try_get_u8().map_err(bad)?)
        .map(|_| part(&mut from))
        .collect::<Result<Vec<_>, CommandError>>()?;
    let opening = match from.try_get_u8().map_err(bad)? {
        0 => None,
        1 => Some(opening(&mut from)?),
        other => return Err(CommandError(format!("neither opens nor not: {other}"))),
    };
    if from.has_remaining() {
        return Err(CommandError("bytes after the opening".to_owned()));
    }
    Ok((parts, opening))
}

fn part(from: &mut Bytes) -> Result<WindowPart, CommandError> {
    let parent = ShardId::from(from.try_get_u32_le().map_err(bad)?);
    let after = from.try_get_u64_le().map_err(bad)?;
    let upto = from.try_get_u64_le().map_err(bad)?;
    let bytes = from.try_get_u32_le().map_err(bad)? as usize;
    if bytes > from.len() {
        return Err(CommandError("ends within rows".to_owned()));
    }
    Ok(WindowPart { parent, after, upto, rows: from.split_to(bytes), more: false })
}

fn opening(from: &mut Bytes) -> Result<Opening, CommandError> {
    let creation_second = from.try_get_u64_le().map_err(bad)?;
    let last_arrival = Timestamp(from.try_get_u64_le().map_err(bad)?);
    let mut parents = vec![];
    for _ in 0..from.try_get_u8().map_err(bad)? {
        let parent = ShardId::from(from.try_get_u32_le().map_err(bad)?);
        parents.push((parent, from.try_get_u64_le().map_err(bad)?));
    }
    Ok(Opening { creation_second, last_arrival, parents })
}

fn bad(error: impl std::fmt::Display) -> CommandError {
    CommandError(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::testing::records;

    #[test]
    fn an_append_round_trips() {
        let stored = Batch { arrival: Timestamp(77), records: records(&["a", "b"]) };
        let bytes = append(&stored);
        let count = 2;
        assert_eq!(outline(&bytes), Ok(Outline::Append { arrival: Timestamp(77), count }));
        assert_eq!(batch(&bytes), Ok(stored));
    }

    #[test]
    fn a_seal_round_trips() {
        assert_eq!(outline(&seal(Timestamp(9))), Ok(Outline::Seal { stamp: Timestamp(9) }));
    }

    #[test]
    fn what_is_stored_and_seals_have_a_stamp() {
        let stored = Batch { arrival: Timestamp(77), records: records(&["a"]) };
        let stamps = [append(&stored), seal(Timestamp(9)), trim(5)].map(|bytes| stamp_ms(&bytes));
        assert_eq!(stamps, [77, 9, 0]);
        assert_eq!((stamp_ms(&[]), stamp_ms(&[TAG_SEAL, 1]), stamp_ms(&[99; 20])), (0, 0, 0));
    }

    #[test]
    fn a_trim_round_trips() {
        let command = trim(1 << 40);
        assert_eq!(outline(&command), Ok(Outline::Trim { upto: 1 << 40, last: None }));
        let named =
            expire(7, SequenceNumber { counter: 8, ..SequenceNumber::start_of(0.into(), 9) });
        assert_eq!(outline(&named), Ok(Outline::Trim { upto: 7, last: Some((8, 9)) }));
        assert!((0..named.len()).all(|cut| outline(&named[..cut]).is_err()));
        assert!(outline(&command[..8]).is_err());
        assert!(outline(&[&command[..], &[0]].concat()).is_err());
    }

    #[test]
    fn an_inheritance_round_trips() {
        let part = |parent, rows: &'static [u8]| WindowPart {
            parent: ShardId::from(parent),
            after: 3,
            upto: 70,
            rows: Bytes::from_static(rows),
            more: false,
        };
        let parts = vec![part(4, b"rows"), part(5, b"")];
        let opening = Opening {
            creation_second: 9,
            last_arrival: Timestamp(8_000),
            parents: vec![(ShardId::from(4), 70), (ShardId::from(5), 6)],
        };
        for opening in [None, Some(opening)] {
            let command = inherit(&parts, opening.as_ref()).expect("it fits");
            assert_eq!(outline(&command), Ok(Outline::Inherit));
            assert_eq!(inheritance(&command), Ok((parts.clone(), opening)));
            for cut in 0..command.len() {
                assert!(inheritance(&command.slice(..cut)).is_err(), "{cut}");
            }
            let longer = Bytes::from([&command[..], &[0]].concat());
            assert!(inheritance(&longer).is_err());
        }
    }

    #[test]
    fn what_no_entry_can_hold_is_refused() {
        let rows = Bytes::from(vec![0; ENTRY_BYTES_MAX]);
        let part = WindowPart { rows, ..WindowPart::default() };
        assert!(inherit(&[part], None).is_err());
    }

    #[test]
    fn what_this_build_does_not_know_is_refused() {
        let empty = append(&Batch { arrival: Timestamp(1), records: vec![] });
        for bad in [&[][..], &[0], &[5, 1, 0], &[TAG_APPEND], &[TAG_APPEND, 1, 0], &empty] {
            assert!(outline(bad).is_err(), "{bad:?}");
        }
        assert!(outline(&[TAG_SEAL, 1, 2, 3]).is_err());
        let mut cut = append(&Batch { arrival: Timestamp(1), records: records(&["abc"]) });
        cut.truncate(cut.len() - 1);
        assert!(batch(&cut).is_err());
    }
}
