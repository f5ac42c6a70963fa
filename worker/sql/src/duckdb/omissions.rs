//! Finds the records that a query would leave out of its result without saying so.
//!
//! Invariant: a query that uses a field runs only if the caller knows how many records lack its
//! value because they cannot be read.

use std::fs;
use std::process::Stdio;

use anyhow::{Context, ensure};
use serde::Deserialize;
use tristream_cli::screen;

use super::{DuckDb, literal};
use crate::column::Column;
use crate::spool::Spool;

/// So many characters of a record are shown.
const EXAMPLE_CHARS: usize = 200;

/// The records that are not JSON objects, or have a value that its column does not hold.
#[derive(Debug, Deserialize)]
pub(crate) struct Omissions {
    pub(crate) count: u64,
    /// The first of them. `column` is absent if it is no object.
    sequence: String,
    shard: String,
    column: Option<String>,
    text: String,
}

impl DuckDb {
    /// Finishes the spool, and fails if the query uses a column whose type is in doubt. Unless
    /// `accepts_null`, returns the records whose values it would miss.
    pub(crate) async fn check(
        &self,
        spool: &mut Spool,
        query: &str,
        accepts_null: bool,
    ) -> anyhow::Result<Option<Omissions>> {
        spool.finish()?;
        let may_omit =
            |column: &Column| !accepts_null && (spool.non_objects > 0 || column.may_lack_values);
        let is_suspect =
            |(_, column): (usize, &Column)| may_omit(column) || column.refusal().is_some();
        if !spool.columns.possibly_used().any(is_suspect) {
            return Ok(None);
        }

        let usage = self.usage(spool, query).await?;
        let refusals = usage.columns.iter().filter_map(|(_, column)| column.refusal());
        let refusals =
            Vec::from_iter(refusals.map(|refusal| screen::harmless(&refusal).to_string()));
        ensure!(refusals.is_empty(), "the query did not run: {}", refusals.join("\n"));

        if usage.looks_at_data || !usage.columns.iter().any(|(_, column)| may_omit(column)) {
            return Ok(None);
        }
        self.omissions(spool, &usage.columns).await
    }

    async fn omissions(
        &self,
        spool: &Spool,
        used: &[(usize, &Column)],
    ) -> anyhow::Result<Option<Omissions>> {
        let mut cases = "WHEN false THEN NULL".to_owned();
        for (number, column) in used.iter().filter(|(_, column)| column.may_lack_values) {
            let value = column.expression(*number);
            let is_refused = format!("file.c{number} IS NOT NULL AND {value} IS NULL");
            let name = literal(&column.name);
            cases +=
                &format!("\nWHEN list_contains(missing, {number}) OR ({is_refused}) THEN {name}");
        }

        let path = spool.path("omissions.json");
        let statement = format!(
            "COPY (SELECT count(*) OVER () AS count, sequence, shard, \"column\", text FROM (\n\
             SELECT arrival, sequence, shard, is_no_object, CASE {cases} END::VARCHAR AS \"column\",\n\
             left(coalesce(data, spare, base64), {EXAMPLE_CHARS}) AS text FROM {})\n\
             WHERE is_no_object OR \"column\" IS NOT NULL ORDER BY arrival, sequence LIMIT 1)\n\
             TO {} (FORMAT json);",
            spool.table(),
            literal(&path),
        );
        self.run(spool, &statement, Stdio::null()).await?;

        let text = fs::read_to_string(&path).context("DuckDB wrote no count")?;
        Ok(text.lines().next().map(serde_json::from_str).transpose()?)
    }
}

impl std::fmt::Display for Omissions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Omissions { count, sequence, shard, column, text } = self;
        let records = if *count == 1 { "record" } else { "records" };
        let why = match column {
            Some(name) => format!("has a value that the column {name:?} does not hold"),
            None => "is not a JSON object".to_owned(),
        };
        let example = format!("The record {sequence} of {shard} {why}: {text}");
        write!(out, "{count} {records} cannot be read. {}", screen::harmless(&example))
    }
}
