//! Loads a batch into PostgreSQL, which stands in for Redshift.
//!
//! One transaction enters the batch's ID in a ledger and inserts its rows, so a repeat inserts
//! nothing. Invariant: records reach the server only as a parameter, and names only as quoted
//! identifiers. No setting or prepared statement outlives a transaction, because a pooler may give
//! the session to another client.

mod skips;
mod slow;
mod table;
mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::time::timeout;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, Error, NoTls};
use tristream_client::{Batch, UserRecord};
use tristream_http::transfer::Progress;
use tristream_jobs::Job;
use tristream_jobs::copy::Command;

use self::skips::Skipped;
use self::table::{Row, Table};
use super::Rejected;
use super::objects::Objects;
use crate::progress::Trouble;

/// How long a load may take for each part of its records.
const STEP_TIME: Duration = Duration::from_secs(900);
const INSERT_BYTES_MAX: usize = 1 << 20;
/// How many statements are sent ahead of their responses.
const PIPELINE_MAX: usize = 32;
/// A worker that hangs must not keep its batch's row in the ledger locked.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL IMMEDIATE;
    SET LOCAL idle_in_transaction_session_timeout = '120s'";
/// The lock keeps concurrent workers from failing on each other's table.
const PREPARE: &str = "
    DO $$ BEGIN
        IF to_regclass('tristream_batches') IS NULL THEN
            PERFORM pg_advisory_xact_lock(hashtext('tristream_batches'));
            CREATE TABLE IF NOT EXISTS tristream_batches (id text PRIMARY KEY, loaded timestamptz NOT NULL DEFAULT now());
        END IF;
    END $$";
const ENTER: &str = "INSERT INTO tristream_batches (id) VALUES ($1) ON CONFLICT DO NOTHING";
const KEEP: &str = "RELEASE part";
const UNDO: &str = "ROLLBACK TO part; RELEASE part";
/// No stream keeps a batch for longer.
const PRUNE: &str = "SET LOCAL lock_timeout = '100ms'; SET LOCAL statement_timeout = '30s';
    DELETE FROM tristream_batches WHERE loaded < now() - interval '366 days'";
const DROPPED: &str = "a trigger or rule of the table dropped it";
const PARTLY_DROPPED: &str =
    "a trigger or rule of the table dropped some of its rows; the others are loaded";
const UNEXPLAINED: &str =
    "a trigger or rule of the table skipped rows of it, and may have stored them elsewhere";

/// A database, whether the digits of a time that its column does not keep are cut, and the number
/// of its loads.
#[derive(Clone)]
pub(crate) struct Database(Config, Option<tls::Tls>, bool, Arc<AtomicU64>);

/// A client, and the task of its connection.
type Connected = (Client, BoxFuture<'static, Result<(), Error>>);

impl Database {
    pub(crate) fn new(connection: &str, truncates_times: bool) -> anyhow::Result<Database> {
        let (mut config, tls) = tls::parse(connection)?;
        config.connect_timeout(Duration::from_secs(10)).application_name("tristream");
        Ok(Database(config, tls, truncates_times, Arc::default()))
    }

    async fn connect(&self) -> anyhow::Result<Connected> {
        let Some(tls) = &self.1 else { return self.connect_plainly().await };
        let error = match self.0.connect(tls.connector()?).await {
            Ok((client, connection)) => return Ok((client, connection.boxed())),
            Err(error) => anyhow::Error::from(error),
        };

        // As with libpq, a server may offer TLS, and accept this user only without it.
        if !tls.is_required {
            return self.connect_plainly().await.map_err(|plain| {
                let is_same = format!("{plain:#}") == format!("{error:#}");
                if is_same { plain } else { anyhow!("{error:#}; without TLS: {plain:#}") }
            });
        }
        if tls::is_unknown_issuer(&error) {
            bail!("{error:#}: set sslrootcert to the certificate of the server or its authority");
        }
        Err(error)
    }

    async fn connect_plainly(&self) -> anyhow::Result<Connected> {
        let (client, connection) = self.0.connect(NoTls).await?;
        Ok((client, connection.boxed()))
    }

    /// Returns the records that it has written to the error output.
    pub(super) async fn load(
        &self,
        job: &Job,
        command: &Command,
        batch: &Batch,
        records: &[UserRecord],
        objects: &Objects,
    ) -> Result<Vec<Rejected>, Trouble> {
        let progress = Progress::new(STEP_TIME);
        let load = async {
            let connected = Box::pin(self.connect()).await;
            let (client, mut connection) =
                connected.map_err(|error| Trouble::new("Redshift.ConnectionFailed", error))?;

            let transaction = async {
                client.batch_execute(PREPARE).await.map_err(refused)?;
                if self.3.fetch_add(1, Ordering::Relaxed).is_multiple_of(1_024)
                    && let Err(error) = client.batch_execute(PRUNE).await
                {
                    tracing::info!("old rows stay in tristream_batches: {:#}", anyhow!(error));
                }
                let rejected = insert(&client, command, self.2, job, batch, records, &progress)
                    .await
                    .map_err(refused_with)?;
                if !rejected.is_empty() {
                    objects.put_errors(batch, "redshift-failed", &rejected).await?;
                }
                client.batch_execute("COMMIT").await.map(|()| rejected).map_err(refused)
            };

            let loaded = tokio::select! {
                biased;
                loaded = Box::pin(transaction) => loaded,
                ended = &mut connection => return Err(ended.map_or_else(refused, |()| refused_with("the connection closed"))),
            };

            // This says goodbye to the server.
            drop(client);
            let _ = timeout(Duration::from_secs(1), connection).await;
            loaded
        };

        progress
            .watch(Box::pin(load))
            .await
            .unwrap_or_else(|| Err(refused_with("the load timed out")))
    }
}

/// Begins a transaction, and inserts the rows unless the ledger has the batch.
async fn insert(
    client: &Client,
    command: &Command,
    truncates_times: bool,
    job: &Job,
    batch: &Batch,
    records: &[UserRecord],
    progress: &Progress,
) -> anyhow::Result<Vec<Rejected>> {
    client.batch_execute(BEGIN).await?;
    if client.execute_typed(ENTER, &[(&batch.id.to_string(), Type::TEXT)]).await? == 0 {
        return Ok(Vec::new());
    }

    let mut table = Table::read(client, command, truncates_times).await?;
    let mut rejected = Vec::new();
    table.follow_noted_layout(client, job, records).await?;
    let is_countable = skips::is_countable(client, &table.name).await?;
    let reject =
        |record, why: String| Rejected::new(record, Trouble::new("Redshift.LoadError", why));

    let all = crate::runs(records, INSERT_BYTES_MAX, |record| record.data.len() + 100);
    let mut runs = all.iter();
    let mut witnesses = Vec::from_iter(records);
    let mut slow = Vec::new();
    // Each attempt at the batch tries other witnesses first.
    witnesses.sort_by_cached_key(|_| rand::random::<u32>());
    client.batch_execute("SAVEPOINT batch").await?;

    while let Some(&run) = runs.next() {
        let mut rows = Vec::new();
        for record in run {
            match table.rows(&record.data) {
                Ok(_) if slow.contains(&record) => {}
                Ok(own) => rows.push((record, own)),
                Err(why) => rejected.push(reject(record, why)),
            }
            tokio::task::consume_budget().await;
        }

        // Rows that the table refuses or drops are found by halving.
        let mut parts = vec![&rows[..]];
        while let Some(part) = parts.pop() {
            progress.advance();
            let inserts = statements(part, |omitted| table.insert(omitted));
            let halves = [&part[part.len() / 2..], &part[..part.len() / 2]];
            let before =
                if is_countable { Some(skips::writes(client, &table.name).await?) } else { None };
            let error = match attempt(client, &inserts, None).await? {
                Ok(counted) => {
                    let sent = part.iter().map(|(_, rows)| rows.len() as u64).sum();
                    let skipped =
                        skips::judge(client, &table.name, before, (sent, counted)).await?;
                    if let Some(skipped) = skipped {
                        if skipped.rows() < sent && part.len() > 1 {
                            client.batch_execute(UNDO).await?;
                            parts.extend(halves);
                            continue;
                        }

                        let why = match skipped {
                            Skipped::Dropped(rows) if rows == sent => DROPPED,
                            Skipped::Dropped(_) => PARTLY_DROPPED,
                            Skipped::Unexplained(_) => UNEXPLAINED,
                        };
                        rejected.extend(part.iter().map(|it| reject(it.0, why.to_owned())));
                    }
                    client.batch_execute(KEEP).await?;
                    continue;
                }
                Err(error) => error,
            };

            match (fault(client, &table, part, &error).await?, part) {
                (Fault::Record, [(record, _)]) => {
                    rejected.push(reject(record, error.message().to_owned()))
                }
                (Fault::Record | Fault::Size, [_, _, ..]) => parts.extend(halves),
                (_, [(record, _)]) if *error.code() == SqlState::QUERY_CANCELED => {
                    // The batch starts over, because a witness would conflict with its own rows.
                    client.batch_execute("ROLLBACK TO batch").await?;
                    ensure!(
                        slow::blame(&mut witnesses, client, &table, record, progress).await?,
                        "{}: the records wait, because the table may be slow for all rows; check \
                         its triggers and locks, or raise statement_timeout",
                        error.message()
                    );
                    slow.push(*record);
                    rejected = slow.iter().map(|it| reject(it, error.message().into())).collect();
                    runs = all.iter();
                    break;
                }
                _ => return Err(error.into()),
            }
        }
    }
    Ok(rejected)
}

/// Records with their rows.
type Part<'a> = [(&'a UserRecord, Vec<Row>)];
/// SQL, and the JSON array that is its parameter.
type Statement = (String, String);

/// A statement for each run of rows that omit the same columns, which keeps the rows in order.
fn statements(part: &Part<'_>, sql: impl Fn(&[usize]) -> String) -> Vec<Statement> {
    let rows = Vec::from_iter(part.iter().flat_map(|(_, rows)| rows));
    let statement = |run: &[&Row]| {
        let list = Vec::from_iter(run.iter().map(|row| row.json.as_str())).join(",");
        (sql(&run[0].omitted), format!("[{list}]"))
    };
    rows.chunk_by(|a, b| a.omitted == b.omitted).map(statement).collect()
}

/// Runs statements in a savepoint, and then `end`. Returns the number of rows. If the server
/// refuses a statement, it undoes all and returns the reason.
async fn attempt(
    client: &Client,
    statements: &[Statement],
    end: Option<&str>,
) -> Result<Result<u64, DbError>, Error> {
    client.batch_execute("SAVEPOINT part").await?;
    let run = |at: usize| async move {
        let (sql, rows) = &statements[at];
        client.execute_typed(sql, &[(rows, Type::TEXT)]).await
    };
    let all = futures::stream::iter(0..statements.len()).map(run).buffered(PIPELINE_MAX);
    let error = match all.try_collect::<Vec<u64>>().await {
        Ok(counts) => {
            if let Some(end) = end {
                client.batch_execute(end).await?;
            }
            return Ok(Ok(counts.iter().sum()));
        }
        Err(error) => error,
    };
    match (error.as_db_error(), client.batch_execute(UNDO).await) {
        (Some(cause), Ok(())) => Ok(Err(cause.clone())),
        _ => Err(error),
    }
}

/// What an error is due to.
enum Fault {
    Record,
    Size,
    Destination,
}

async fn fault(
    client: &Client,
    table: &Table<'_>,
    part: &Part<'_>,
    error: &DbError,
) -> Result<Fault, Error> {
    // Sequences, connections, transactions, resources, locks, operators and the operating system.
    const OF_DESTINATION: [&str; 8] = ["2200H", "08", "25", "40", "53", "55", "57", "58"];
    // Values, constraints, the conditions of views, limits and triggers.
    const OF_RECORD: [&str; 5] = ["22", "23", "44", "54", "P0"];
    let is_in = |classes: &[&str]| classes.iter().any(|it| error.code().code().starts_with(it));

    if [SqlState::QUERY_CANCELED, SqlState::OUT_OF_MEMORY].contains(error.code()) {
        return Ok(Fault::Size);
    }
    if is_in(&OF_DESTINATION) {
        return Ok(Fault::Destination);
    }

    // A trigger may raise any code, and a row security policy shares its code with a missing
    // privilege.
    let is_of_row = matches!(error.routine(), Some("exec_stmt_raise" | "ExecWithCheckOptions"));
    if !is_in(&OF_RECORD) && !is_of_row {
        // Types such as tsvector report a bad value as a syntax error. Then the conversion alone
        // fails too.
        let selects = statements(part, |omitted| table.select(omitted));
        if attempt(client, &selects, Some(UNDO))
            .await?
            .err()
            .is_none_or(|it| it.code() != error.code())
        {
            return Ok(Fault::Destination);
        }
    }

    // What also fails without rows is not the record's fault.
    if let [(_, rows)] = part {
        let empty = [(table.insert(&rows[0].omitted), "[]".to_owned())];
        if attempt(client, &empty, Some(UNDO)).await?.is_err() {
            return Ok(Fault::Destination);
        }
    }
    Ok(Fault::Record)
}

fn refused(error: Error) -> Trouble {
    refused_with(anyhow!(error))
}

fn refused_with(why: impl std::fmt::Display) -> Trouble {
    Trouble::new("Redshift.Refused", why)
}
