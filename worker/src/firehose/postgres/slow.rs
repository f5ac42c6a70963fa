//! Decides whether a record or the database is the cause of a timeout.
//!
//! Invariant: a record is blamed only if another record of its batch loads before and after each of
//! its timeouts. An insert without rows would prove nothing, because it runs no row trigger.

use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, Error};
use tristream_client::UserRecord;
use tristream_http::transfer::Progress;

use super::table::Table;
use super::{UNDO, attempt, statements};
use crate::doubt::STRIKES;

const LIMIT_LOCK_WAITS: &str = "SELECT set_config('lock_timeout', $1, true)";

/// Whether `suspect` alone keeps timing out, without waiting for a lock. The table must have no row
/// of the batch.
pub(super) async fn blame<'a>(
    witnesses: &mut Vec<&'a UserRecord>,
    client: &Client,
    table: &Table<'_>,
    suspect: &'a UserRecord,
    progress: &Progress,
) -> Result<bool, Error> {
    let inserts = |record: &'a UserRecord| {
        let rows = table.rows(&record.data).unwrap_or_default();
        statements(&[(record, rows)], |omitted| table.insert(omitted))
    };
    let mut repeat = vec![(LIMIT_LOCK_WAITS.to_owned(), "1ms".to_owned())];
    repeat.extend(inserts(suspect));
    witnesses.retain(|it| !std::ptr::eq(*it, suspect));
    let is_timeout = |error: DbError| *error.code() == SqlState::QUERY_CANCELED;
    let mut strikes = 0;
    let mut slow_witnesses = 0;
    while slow_witnesses < STRIKES
        && let Some(&witness) = witnesses.last()
    {
        progress.advance();
        let loaded = attempt(client, &inserts(witness), Some(UNDO)).await?;
        if !matches!(loaded, Ok(1..)) {
            slow_witnesses += usize::from(loaded.is_err_and(is_timeout));
            strikes = 0;
            witnesses.pop();
        } else if strikes < STRIKES
            && attempt(client, &repeat, Some(UNDO)).await?.is_err_and(is_timeout)
        {
            strikes += 1;
        } else {
            return Ok(strikes == STRIKES);
        }
    }
    Ok(false)
}
