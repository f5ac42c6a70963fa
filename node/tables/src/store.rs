//! Reads and changes the rows of tables and items.
//!
//! Invariant: the index rows and expiry rows are exactly those that the items imply. A write
//! changes only the rows that differ, because each changed row is replicated whole.

use std::io;

use prost::Message;
use tristream_proto::domain::Timestamp;

use crate::layout::{self, Index, Table, damaged};
use crate::value::Item;
use crate::{Direction, Draft, Rows, Scan};

/// As in DynamoDB, a time to live that ended more than five years ago is taken for a mistake and
/// ignored.
const EXPIRY_AGE_SECONDS_MAX: u64 = 5 * 365 * 24 * 3600;
/// One call of [`expire`] ends once the keys of its deleted rows have this size, because they must
/// fit a log entry.
const EXPIRY_BYTES_MAX: usize = 1 << 20;

pub(crate) fn with_prefix<'a>(rows: &'a Draft<'_>, prefix: &[u8]) -> Scan<'a> {
    rows.scan(prefix, &layout::after_prefix(prefix), Direction::Forward)
}

pub(crate) fn table(rows: &Draft<'_>, key: &[u8]) -> io::Result<Option<Table>> {
    rows.get(key)?.map(|row| layout::decode_table(&row)).transpose()
}

pub(crate) fn save_table(rows: &mut Draft<'_>, table: &Table) {
    rows.put(layout::table_key(&table.account, &table.region, &table.name), table.encode_to_vec());
}

/// An id for a new table or index.
pub(crate) fn next_id(rows: &mut Draft<'_>) -> io::Result<u64> {
    let last = rows.get(layout::LAST_ID)?.map_or(Ok(0), |row| layout::decode_id(&row))?;
    let id = last.checked_add(1).ok_or_else(damaged)?;
    rows.put(layout::LAST_ID, layout::encode_id(id));
    Ok(id)
}

pub(crate) fn item(rows: &Draft<'_>, key: &[u8]) -> io::Result<Option<Item>> {
    rows.get(key)?.map(|row| layout::decode_item(&row)).transpose()
}

/// What a write has changed.
#[derive(Default)]
pub(crate) struct Written<'a> {
    /// The bytes of all changed rows.
    pub bytes: usize,
    /// For each changed row of an index, the index's name and the bytes of the projected item.
    pub index_rows: Vec<(&'a str, usize)>,
}

/// Replaces the item `old`, whose row has this key, with `new`.
pub(crate) fn replace<'a>(
    rows: &mut Draft<'_>,
    table: &'a Table,
    key: &[u8],
    old: Option<&Item>,
    new: Option<&Item>,
) -> Written<'a> {
    let mut written = Written::default();
    if old == new {
        return written;
    }

    let mut change = |key: Vec<u8>, value: Option<Vec<u8>>| {
        written.bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        match value {
            Some(value) => rows.put(key, value),
            None => rows.delete(key),
        }
    };
    change(key.to_vec(), new.map(layout::encode_item));

    for index in &table.indexes {
        let [before, after] = [old, new].map(|item| table.index_row(index, item?));
        if before == after {
            continue;
        }
        let stays = |key: &Vec<u8>| after.as_ref().is_some_and(|(after, _)| after == key);
        if let Some((key, value)) = before.filter(|(key, _)| !stays(key)) {
            written.index_rows.push((&index.name, value.len()));
            change(key, None);
        }
        if let Some((key, value)) = after {
            written.index_rows.push((&index.name, value.len()));
            change(key, Some(value));
        }
    }

    let [before, after] = [old, new].map(|item| table.expiry_row(key, item?));
    if before != after {
        before.into_iter().for_each(|key| change(key, None));
        after.into_iter().for_each(|key| change(key, Some(Vec::new())));
    }
    written
}

/// Lets `change` change rows for each item of a table.
fn for_each_item(
    rows: &mut Draft<'_>,
    table: &Table,
    change: impl Fn(&mut Draft<'_>, &[u8], &Item),
) -> io::Result<()> {
    let mut draft = Draft::new(rows);
    for row in with_prefix(rows, &layout::items_prefix(table.id)) {
        let (key, value) = row?;
        change(&mut draft, &key, &layout::decode_item(&value)?);
    }
    let changes = draft.into_changes();
    rows.extend(changes);
    Ok(())
}

/// Adds the rows of a new index.
pub(crate) fn fill_index(rows: &mut Draft<'_>, table: &Table, index: &Index) -> io::Result<()> {
    for_each_item(rows, table, |rows, _, item| {
        table.index_row(index, item).into_iter().for_each(|(key, value)| rows.put(key, value));
    })
}

/// Deletes the rows of all items of a table or an index, and no other rows.
pub(crate) fn clear(rows: &mut Draft<'_>, id: u64) -> io::Result<()> {
    let deletions = with_prefix(rows, &layout::items_prefix(id)).map(|row| Ok((row?.0, None)));
    let changes = deletions.collect::<io::Result<_>>()?;
    rows.extend(changes);
    Ok(())
}

/// Adds or deletes the expiry rows of all items, if the table has a time to live.
pub(crate) fn set_expiry_rows(rows: &mut Draft<'_>, table: &Table, exist: bool) -> io::Result<()> {
    if table.expiry_attribute.is_none() {
        return Ok(());
    }
    for_each_item(rows, table, |rows, key, item| match table.expiry_row(key, item) {
        Some(key) if exist => rows.put(key, Vec::new()),
        Some(key) => rows.delete(key),
        None => {}
    })
}

/// Deletes up to `items_max` items whose time to live has ended. The work does not grow with the
/// other items.
///
/// # Errors
/// The rows cannot be read.
pub fn expire(rows: &mut Draft<'_>, now: Timestamp, items_max: usize) -> io::Result<()> {
    let from = layout::expiry_key(now.seconds().saturating_sub(EXPIRY_AGE_SECONDS_MAX), &[]);
    let due = rows.scan(&from, &layout::expiry_key(now.seconds(), &[]), Direction::Forward);
    let mut bytes = 0;
    for (expiry_key, _) in due.take(items_max).collect::<io::Result<Vec<_>>>()? {
        let (id, key) = layout::expiring_item(&expiry_key)?;
        let table_key = rows.get(&layout::table_by_id_key(id))?.ok_or_else(damaged)?;
        let table = table(rows, &table_key)?.ok_or_else(damaged)?;
        let old = item(rows, key)?.ok_or_else(damaged)?;
        bytes += replace(rows, &table, key, Some(&old), None).bytes;
        if bytes >= EXPIRY_BYTES_MAX {
            break;
        }
    }
    Ok(())
}
