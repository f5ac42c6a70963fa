//! Finds out what became of the rows that an INSERT did not count, from the statistics of the
//! transaction.
//!
//! A trigger returns NULL both to drop a row and after it has stored the row elsewhere. Invariant:
//! rows count as dropped only if the statistics would show any other write, and show none.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// The table, with its partitions and inheritance children.
const FAMILY: &str = "
    WITH RECURSIVE family (id) AS (
        SELECT $1::regclass::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id)";
/// The bits of `tgtype` are ROW (1), BEFORE (2), INSERT (4) and INSTEAD (64). Remote writes have no
/// statistics.
const IS_COUNTABLE: &str = "
    SELECT (EXISTS (SELECT FROM pg_trigger JOIN family ON tgrelid = id WHERE tgtype & 5 = 5 AND tgtype & 66 > 0)
            OR EXISTS (SELECT FROM pg_rewrite JOIN family ON ev_class = id WHERE ev_type = '3'))
        AND current_setting('track_counts')::bool AND NOT EXISTS (SELECT FROM pg_foreign_data_wrapper)";
const WRITES: &str = "
    SELECT coalesce(sum(n_tup_ins) FILTER (WHERE relid IN (TABLE family)), 0)::int8,
        coalesce(sum(n_tup_ins + n_tup_upd + n_tup_del), 0)::int8
    FROM pg_stat_xact_user_tables";

/// The rows of an INSERT that are not in the table.
pub(super) enum Skipped {
    Dropped(u64),
    /// They may be stored elsewhere.
    Unexplained(u64),
}

impl Skipped {
    pub(super) fn rows(&self) -> u64 {
        let (Skipped::Dropped(rows) | Skipped::Unexplained(rows)) = self;
        *rows
    }
}

/// The rows that the session has inserted into the table, and those that it has changed anywhere.
/// Undone ones count too.
#[derive(Clone, Copy)]
pub(super) struct Writes {
    inserted: i64,
    all: i64,
}

/// Whether the table can skip rows, and the statistics would show where they go.
pub(super) async fn is_countable(client: &Client, table: &str) -> Result<bool, Error> {
    let query = format!("{FAMILY}{IS_COUNTABLE}");
    client.query_typed_one(&query, &[(&table, Type::TEXT)]).await?.try_get(0)
}

pub(super) async fn writes(client: &Client, table: &str) -> Result<Writes, Error> {
    let row = client.query_typed_one(&format!("{FAMILY}{WRITES}"), &[(&table, Type::TEXT)]).await?;
    Ok(Writes { inserted: row.try_get(0)?, all: row.try_get(1)? })
}

/// Judges an INSERT that has counted only some of the rows that were sent, given the writes before
/// it.
pub(super) async fn judge(
    client: &Client,
    table: &str,
    before: Option<Writes>,
    (sent, counted): (u64, u64),
) -> Result<Option<Skipped>, Error> {
    if counted >= sent {
        return Ok(None);
    }
    let Some(before) = before else { return Ok(Some(Skipped::Unexplained(sent - counted))) };
    let after = writes(client, table).await?;
    let inserted = after.inserted.abs_diff(before.inserted);
    let all = after.all.abs_diff(before.all);
    Ok(match sent.saturating_sub(inserted.max(counted)) {
        0 => None,
        missing if all == inserted => Some(Skipped::Dropped(missing)),
        missing => Some(Skipped::Unexplained(missing)),
    })
}
