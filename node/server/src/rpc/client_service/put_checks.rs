//! Checks a native put against the shard map, and words the refusals of a shard.

use tristream_proto::convert::BadMessage;
use tristream_proto::domain::{
    Effect, GroupId, Incarnation, MapVersion, Origin, Record, Shard, ShardId, limits,
};
use tristream_proto::wire;
use tristream_proto::wire::refusal::Kind;
use tristream_router::Router;
use tristream_state::metadata::{Distribution, Stream, StreamStatus};
use tristream_state::shard::AppendError;

use crate::rpc::status;

/// The shard and shard map by which a put was routed.
pub(super) struct Routed {
    pub(super) incarnation: Incarnation,
    pub(super) map_version: MapVersion,
    pub(super) shard: ShardId,
    pub(super) group: GroupId,
}

impl From<&wire::PutRequest> for Routed {
    fn from(request: &wire::PutRequest) -> Self {
        Routed {
            incarnation: Incarnation(request.incarnation),
            map_version: MapVersion(request.map_version),
            shard: ShardId::from(request.shard_index),
            group: GroupId(request.group),
        }
    }
}

/// The shard that the put is for, if it still takes records.
///
/// An older map than this node's is fine while the shard is open, so a reshard elsewhere in the
/// stream does not disturb the put. That is safe: a group never serves a second shard, the range of
/// a shard never changes, and a sealed shard refuses records by itself, whatever this node's map
/// says.
pub(super) fn find_shard<'a>(
    stream: &'a Stream,
    routed: &Routed,
) -> Result<&'a Shard, wire::Refusal> {
    let known = stream.map_version();
    if routed.incarnation > stream.incarnation || routed.map_version > known {
        // This node's map is older than the caller's, so the caller must not be sent back to it.
        return Err(status::refusal(
            Kind::Unavailable,
            "the node has not received this shard map yet",
        ));
    }
    if routed.incarnation < stream.incarnation {
        return Err(status::stale_map("the stream was deleted and re-created", known));
    }
    if stream.status == StreamStatus::Deleting {
        return Err(status::stream_not_found(&stream.name));
    }
    match stream.map.get(routed.shard) {
        Some(shard) if shard.group != routed.group || !shard.is_open() => {
            Err(status::stale_map("the shard is closed, or belongs to another group", known))
        }
        Some(shard) => Ok(shard),
        None => Err(status::stale_map("the stream has no such shard", known)),
    }
}

/// The refusal for a put that the shard did not store.
pub(super) fn not_stored(stream: &Stream, error: &AppendError) -> wire::Refusal {
    match error {
        // `stream`'s map has the shard as open, so only a later map names its children.
        AppendError::Sealed => status::stale_map(error, MapVersion(stream.map_version().0 + 1)),
        error => status::of_append(error),
    }
}

/// Replaces the symptom in a refusal with its cause, if that is known.
pub(super) fn explained(router: &Router, shard: &Shard, refusal: wire::Refusal) -> wire::Refusal {
    let effect = match refusal.kind() {
        Kind::Unavailable | Kind::NotLeader => Effect::None,
        Kind::Unknown => Effect::Unknown,
        _ => return refusal,
    };
    match router.fate_in(shard.group, effect, "stored") {
        Some(message) => wire::Refusal { message, ..refusal },
        None => refusal,
    }
}

/// The checks of a record that depend on settings of its stream, which may have just changed.
fn check_settings(stream: &Stream, record: &Record) -> Result<(), wire::Refusal> {
    let bytes = record.data.len();
    let is_keyless = record.bytes() == bytes;
    let Stream { name, record_bytes_max: max, .. } = stream;
    let why = if is_keyless && stream.settings.distribution != Distribution::Auto {
        format!("a record of stream {name} needs a partition key")
    } else if bytes > *max {
        format!("a record has {bytes} bytes of data, and stream {name} accepts at most {max}")
    } else {
        return Ok(());
    };
    Err(status::refusal(Kind::Invalid, why))
}

/// Refuses a put that has a malformed record.
pub(super) fn valid(
    records: Result<Vec<Record>, BadMessage>,
) -> Result<Vec<Record>, wire::Refusal> {
    records.map_err(|mistake| status::refusal(Kind::Invalid, mistake))
}

/// Whether the stream's settings allow all records.
pub(super) fn settings_allow(stream: &Stream, records: &[Record]) -> bool {
    records.iter().all(|record| check_settings(stream, record).is_ok())
}

/// Checks that all records may be stored in `shard`.
pub(super) fn check_records(
    stream: &Stream,
    shard: &Shard,
    records: &[Record],
) -> Result<(), wire::Refusal> {
    let invalid = |what: String| Err(status::refusal(Kind::Invalid, what));
    if records.is_empty() || records.len() > limits::PUT_RECORDS_COUNT_MAX {
        let max = limits::PUT_RECORDS_COUNT_MAX;
        return invalid(format!("a put must have 1 to {max} records, not {}", records.len()));
    }
    let mut bytes = 0;
    for record in records {
        check_settings(stream, record)?;
        bytes += record.bytes();
        if !shard.range.contains(record.hash_key()) {
            let why = "a record's hash key is not in the shard's range";
            return Err(status::stale_map(why, stream.map_version()));
        }
    }
    if let origin @ Some(_) = repeated_origin(records) {
        return invalid(format!("two records have the same origin: {origin:?}"));
    }
    if bytes > limits::PUT_RECORDS_BYTES_MAX {
        let max = limits::PUT_RECORDS_BYTES_MAX;
        return invalid(format!("a put must have at most {max} bytes, not {bytes}"));
    }
    Ok(())
}

fn repeated_origin(records: &[Record]) -> Option<Origin> {
    let origins = || records.iter().filter_map(|record| record.origin).map(Origin::unmarked);
    if origins().is_sorted_by(|a, b| a.call == b.call && a.ordinal < b.ordinal) {
        return None;
    }
    let mut sorted = Vec::from_iter(origins());
    sorted.sort_unstable();
    sorted.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
}
