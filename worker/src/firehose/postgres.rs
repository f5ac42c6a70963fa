//! Loads a batch into PostgreSQL, which stands in for Redshift.
//!
//! One transaction enters the batch's ID in a ledger and inserts its rows, so a repeat inserts nothing. Invariant: records
//! reach the server only as a parameter, and names only as quoted identifiers.

mod tls;

use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config};
use tristream_client::{Batch, UserRecord};
use tristream_jobs::copy::Command;

use super::objects::Objects;
use super::{Rejected, rows};
use crate::progress::Trouble;

const LOAD_TIME: Duration = Duration::from_secs(900);
const INSERT_BYTES_MAX: usize = 1 << 20;
/// The lock keeps concurrent workers from failing on each other's table. A worker that hangs must not keep its batch's row
/// in the ledger locked.
const PREPARE: &str = "
    SET idle_in_transaction_session_timeout = '120s';
    DO $$ BEGIN
        IF to_regclass('tristream_batches') IS NULL THEN
            PERFORM pg_advisory_xact_lock(hashtext('tristream_batches'));
            CREATE TABLE IF NOT EXISTS tristream_batches (id text PRIMARY KEY, loaded timestamptz NOT NULL DEFAULT now());
        END IF;
    END $$";
const ENTER: &str = "INSERT INTO tristream_batches (id) VALUES ($1) ON CONFLICT DO NOTHING";
/// No stream keeps a batch for longer.
const PRUNE: &str = "DELETE FROM tristream_batches WHERE loaded < now() - interval '366 days'";

/// A database.
#[derive(Clone)]
pub(crate) struct Database(Config);

impl Database {
    pub(crate) fn new(connection: &str) -> anyhow::Result<Database> {
        let mut config: Config =
            connection.parse().ok().context("connection is not a PostgreSQL URL")?;
        // A certificate is always verified, so TLS cannot be merely preferred.
        if config.get_ssl_mode() == SslMode::Prefer {
            config.ssl_mode(SslMode::Disable);
        }
        config.connect_timeout(Duration::from_secs(10)).application_name("tristream");
        Ok(Database(config))
    }

    /// Returns the records that it has written to the error output.
    pub(super) async fn load(
        &self,
        command: &Command,
        batch: &Batch,
        records: &[UserRecord],
        objects: &Objects,
    ) -> Result<Vec<Rejected>, Trouble> {
        let load = async {
            let connected = self.0.connect(tls::Connector::default()).await;
            let (client, connection) = connected
                .map_err(|error| Trouble::new("Redshift.ConnectionFailed", anyhow!(error)))?;
            let transaction = async {
                let rejected = insert(&client, command, batch, records).await.map_err(refused)?;
                if !rejected.is_empty() {
                    objects.put_errors(batch, "redshift-failed", &rejected).await?;
                }
                client.batch_execute("COMMIT").await.map(|()| rejected).map_err(refused)
            };
            let mut connection = std::pin::pin!(connection);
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
        timeout(LOAD_TIME, Box::pin(load))
            .await
            .unwrap_or_else(|_| Err(refused_with("the load timed out")))
    }
}

/// Begins a transaction, and inserts the rows unless the ledger has the batch.
async fn insert(
    client: &Client,
    command: &Command,
    batch: &Batch,
    records: &[UserRecord],
) -> Result<Vec<Rejected>, tokio_postgres::Error> {
    client.batch_execute(PREPARE).await?;
    if u128::from(batch.id).is_multiple_of(1_024) {
        client.batch_execute(PRUNE).await?;
    }
    client
        .batch_execute("BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL IMMEDIATE")
        .await?;
    if client.execute(ENTER, &[&batch.id.to_string()]).await? == 0 {
        return Ok(Vec::new());
    }
    let table = quoted(command.table.split('.'), ".");
    let listed =
        Some(quoted(command.columns.iter().map(String::as_str), ", ")).filter(|it| !it.is_empty());
    let probe = client
        .prepare(&format!("SELECT {} FROM {table}", listed.as_deref().unwrap_or("*")))
        .await?;
    let is_text = |kind: &Type| [Type::TEXT, Type::VARCHAR, Type::BPCHAR].contains(kind);
    let columns: Vec<_> =
        probe.columns().iter().map(|it| (it.name().to_owned(), is_text(it.type_()))).collect();
    let names = quoted(columns.iter().map(|(name, _)| name.as_str()), ", ");
    let insert = format!(
        "INSERT INTO {table} ({names}) SELECT {names} FROM json_populate_recordset(NULL::{table}, $1::text::json)"
    );
    let (insert, mut rejected) = (client.prepare(&insert).await?, Vec::new());
    let reject =
        |record, why: String| Rejected::new(record, Trouble::new("Redshift.LoadError", why));
    for run in crate::runs(records, INSERT_BYTES_MAX, |record| record.data.len() + 100) {
        let mut rows = Vec::new();
        for record in run {
            match rows::for_table(command, &columns, &record.data) {
                Ok(json) => rows.push((record, json)),
                Err(why) => rejected.push(reject(record, why)),
            }
        }
        // Rows that the table refuses are found by halving.
        let mut parts = vec![&rows[..]];
        while let Some(part) = parts.pop() {
            let list = format!(
                "[{}]",
                Vec::from_iter(part.iter().map(|(_, json)| json.as_str())).join(",")
            );
            client.batch_execute("SAVEPOINT part").await?;
            let Err(error) = client.execute(&insert, &[&list]).await else {
                client.batch_execute("RELEASE part").await?;
                continue;
            };
            // The classes of bad values, violated constraints and values that are too large, and a trigger's exception.
            let is_of_row = |code: &str| {
                ["22", "23", "54", "P0001"].iter().any(|class| code.starts_with(class))
            };
            let Some(cause) = error.as_db_error().filter(|it| is_of_row(it.code().code())) else {
                return Err(error);
            };
            client.batch_execute("ROLLBACK TO part; RELEASE part").await?;
            match part {
                [] => return Err(error),
                [(record, _)] => rejected.push(reject(record, cause.message().to_owned())),
                _ => parts.extend([&part[part.len() / 2..], &part[..part.len() / 2]]),
            }
        }
    }
    Ok(rejected)
}

fn quoted<'a>(names: impl Iterator<Item = &'a str>, separator: &str) -> String {
    names
        .map(|name| format!("\"{}\"", name.replace('"', "\"\"")))
        .collect::<Vec<_>>()
        .join(separator)
}

fn refused(error: tokio_postgres::Error) -> Trouble {
    refused_with(anyhow!(error))
}

fn refused_with(why: impl std::fmt::Display) -> Trouble {
    Trouble::new("Redshift.Refused", why)
}
