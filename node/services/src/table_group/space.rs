//! Shares the limited space of the tables, so that an application that fills it does not stop the
//! others. Pure.
//!
//! Only the leader applies these rules, so replicas need not agree on them. Invariant: a write that
//! takes no further space is never refused for lack of it.

use std::io;

use bytes::Bytes;
use tristream_aws::Exception;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_tables::{Changes, Draft, Rows, Sizes, Usage};

use super::machine::Machine;

/// The space for all keys and values that any table may use. A checkpoint of them is one write in
/// the log that puts share.
const SHARED_BYTES: u64 = 32 << 20;
/// Existing rows may grow by this much beyond it, so that the leases of a large table are still
/// renewed.
const SPARE_BYTES: u64 = 1 << 20;
/// A table of at most this size is small.
const SMALL_TABLE_BYTES: u64 = SHARED_BYTES / 4;
/// Small tables may grow until all rows have this size, ...
const SMALL_TABLES_LIMIT: u64 = 36 << 20;
/// ... those of native groups and jobs a little further, because an application may have many
/// tables, ...
const INTERNAL_LIMIT: u64 = 38 << 20;
/// ... and the rest is for the checkpoints of existing leases.
const CHECKPOINTS_LIMIT: u64 = 40 << 20;
/// A larger row or response is not that of a lease.
pub(super) const LEASE_BYTES_MAX: usize = 2 << 10;
/// The limit on the rows that one call changes, which must fit into a replication message.
const CHANGED_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 4 * 3;
/// The bytes that a row adds to an entry besides its key and value.
const ROW_FRAMING_BYTES: usize = 12;

/// A warning for the operator, once seven eighths of the shared space are used.
pub(super) fn warning(machine: &Machine) -> io::Result<Option<String>> {
    if machine.bytes() < SHARED_BYTES / 8 * 7 {
        return Ok(None);
    }
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    let used = mebibytes(machine.bytes());
    let limit = mebibytes(SHARED_BYTES);
    let state = if used < limit { "nearly full" } else { "full" };
    Ok(machine.sizes.largest(&Draft::new(machine.rows()))?.map(|Usage { table, bytes, .. }| {
        format!(
            "the lease tables are {state} ({used} of {limit} MiB), and the largest is {table} with {} MiB: delete \
             items, tables or consumer groups",
            mebibytes(bytes)
        )
    }))
}

/// The size of all rows up to which a table may grow.
fn limit(table: &Usage, is_checkpoint: bool) -> u64 {
    match (table.bytes <= SMALL_TABLE_BYTES, table.is_internal) {
        (true, _) | (_, true) if is_checkpoint => CHECKPOINTS_LIMIT,
        (true, true) => INTERNAL_LIMIT,
        (true, false) => SMALL_TABLES_LIMIT,
        (false, _) => SHARED_BYTES,
    }
}

pub(super) fn changed_bytes(changes: &Changes) -> usize {
    let sizes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
    sizes.sum::<usize>() + ROW_FRAMING_BYTES * changes.len()
}

/// The size of `rows`, which have `bytes`, after `changes`; or why they are refused.
pub(super) fn admit(
    rows: &Draft<'_>,
    sizes: &Sizes,
    bytes: u64,
    changes: &Changes,
) -> io::Result<Result<u64, Exception>> {
    if changed_bytes(changes) > CHANGED_BYTES_MAX {
        return Ok(Err(Exception::validation().with_message(format!(
            "The request would change more than {} MiB at once, and had no effect. Delete some items first.",
            CHANGED_BYTES_MAX >> 20
        ))));
    }
    let mut after = bytes;
    let mut added_rows = 0;
    for (key, value) in changes {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, |it| key.len() + it.len());
        let former = rows.get(key)?;
        after = (after + size(value) as u64).saturating_sub(size(&former) as u64);
        added_rows += i64::from(value.is_some()) - i64::from(former.is_some());
    }
    if after <= bytes.max(SHARED_BYTES + if added_rows > 0 { 0 } else { SPARE_BYTES }) {
        return Ok(Ok(after));
    }
    let is_checkpoint =
        added_rows <= 0 && changes.values().flatten().all(|row| row.len() <= LEASE_BYTES_MAX);
    let mut changed = Draft::new(rows);
    changed.extend(changes.clone());
    let tables = sizes.changed(&changed, changes)?;
    if Some(after) <= tables.iter().map(|table| limit(table, is_checkpoint)).min() {
        return Ok(Ok(after));
    }
    Ok(Err(Exception::new("ItemCollectionSizeLimitExceededException").with_message(format!(
        "The lease tables of this cluster have reached their limit of {} MiB, and the request had no effect. Delete \
         items, tables or consumer groups first; `tristream status` names the largest table.",
        SHARED_BYTES >> 20
    ))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn full_tables_refuse_new_rows_and_let_existing_ones_change() {
        let rows = BTreeMap::from([(Bytes::from("a"), Bytes::from("123"))]);
        let admitted = |bytes, key: &'static str, value: Option<&'static str>| {
            let changes = Changes::from([(key.into(), value.map(Bytes::from))]);
            admit(&Draft::new(&rows), &Sizes::default(), bytes, &changes).unwrap().ok()
        };
        let full = SHARED_BYTES;
        let overfull = SHARED_BYTES + SPARE_BYTES;
        assert_eq!(admitted(full - 2, "b", Some("1")), Some(full));
        assert_eq!(admitted(full - 1, "b", Some("1")), None);
        assert_eq!(admitted(full, "a", Some("1234")), Some(full + 1));
        assert_eq!(admitted(overfull, "a", Some("1234")), None);
        assert_eq!(admitted(overfull, "a", Some("321")), Some(overfull));
        assert_eq!(admitted(overfull, "a", None), Some(overfull - 4));
    }

    #[test]
    fn changes_that_no_replication_message_holds_are_refused() {
        let changes = Changes::from([("a".into(), Some(vec![0; CHANGED_BYTES_MAX].into()))]);
        let refusal = admit(&Draft::new(&BTreeMap::new()), &Sizes::default(), 0, &changes)
            .unwrap()
            .unwrap_err();
        assert_eq!(refusal.name, "ValidationException");
    }
}
