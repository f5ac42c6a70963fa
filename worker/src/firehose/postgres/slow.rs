//! Decides whether a record or the database is the cause of a timeout.
//!
//! Invariant: a record is blamed only if another record of its batch loads before and after each of its timeouts. An
//! insert without rows would prove nothing, because it runs no row trigger.

use rand::seq::SliceRandom;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, Error};
use tristream_client::UserRecord;
use tristream_http::transfer::Progress;

use super::table::Table;
use super::{UNDO, attempt, statements};
use crate::doubt::STRIKES;

const LIMIT_LOCK_WAITS: &str = "SELECT set_config('lock_timeout', $1, true)";

/// The records that may show that the table takes rows. Each attempt at a batch tries them in another order.
pub(super) struct Witnesses<'a>(Vec<&'a UserRecord>);

impl<'a> Witnesses<'a> {
    pub(super) fn new(records: &'a [UserRecord]) -> Witnesses<'a> {
        let mut records = Vec::from_iter(records);
        records.shuffle(&mut rand::rng());
        Witnesses(records)
    }

    /// Whether `suspect` alone keeps timing out, without waiting for a lock. The table must have no row of the batch.
    pub(super) async fn blame(
        &mut self,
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
        self.0.retain(|it| !std::ptr::eq(*it, suspect));
        let (mut strikes, mut slow_witnesses) = (0, 0);
        while slow_witnesses < STRIKES
            && let Some(&witness) = self.0.last()
        {
            progress.advance();
            let loaded = attempt(client, &inserts(witness), Some(UNDO)).await?;
            if !matches!(loaded, Ok(1..)) {
                slow_witnesses += usize::from(is_timeout(&loaded));
                strikes = 0;
                self.0.pop();
            } else if strikes < STRIKES && is_timeout(&attempt(client, &repeat, Some(UNDO)).await?)
            {
                strikes += 1;
            } else {
                return Ok(strikes == STRIKES);
            }
        }
        Ok(false)
    }
}

fn is_timeout(outcome: &Result<u64, DbError>) -> bool {
    outcome.as_ref().is_err_and(|error| *error.code() == SqlState::QUERY_CANCELED)
}
