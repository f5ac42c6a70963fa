//! Connects a job to a cluster and to DuckDB: its cursor, its spool file and its output stream.
//!
//! Invariant: `publish` returns only after every result is stored. Must not know in which order a
//! window's steps run.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tristream_cli::{StartArg, when};
use tristream_client::{Client, Commit, Cursor, Position, Start};
use tristream_proto::domain::limits::{BATCH_BYTES_TARGET, BATCH_RECORDS_MAX};
use tristream_proto::domain::{HashKeyRange, Record, StoredRecord, StreamName, Timestamp};

use crate::column::Column;
use crate::columns::Columns;
use crate::duckdb::{DuckDb, UnknownColumn};
use crate::job::{self, Effects, Note, Window};
use crate::results::Results;
use crate::source::{Patience, Remote, Sink};
use crate::spool::{Spool, WrongShard};
use crate::{Args, notice};

/// How many different notices about records are printed.
const NOTICES_MAX: usize = 100;

type Rows = Box<dyn Iterator<Item = std::io::Result<String>> + Send>;

pub(crate) async fn run(
    args: &Args,
    duckdb: DuckDb,
    length: Duration,
    into: &StreamName,
    group: &str,
) -> anyhow::Result<()> {
    let client = args.endpoints.client()?;
    let patience = || Patience::new(&args.endpoints, true);
    let mut source = Remote::open(client.clone(), &args.stream, patience()).await?;
    let mut patience = patience();
    let output = patience.describe(&client, into).await?;
    ensure!(output.name != source.stream.name, "--into must not be the stream that is read");
    let from = args.from.unwrap_or(StartArg::Fixed(Start::Latest));
    let cursor = loop {
        let Some(start) = patience.check(from.resolve(&client).await).await? else { continue };
        let claim = client.cursor(&args.stream, group, start).await;
        if let Some(cursor) = patience.check(claim).await? {
            break cursor;
        }
    };
    let stored = (Note::parse(&cursor.note, cursor.generation)?, cursor.positions.clone());
    let results = Results {
        incarnation: source.stream.incarnation,
        group,
        instance: cursor.instance,
        generation: cursor.generation,
        key: args.key.as_deref(),
        unreadable: 0,
    };
    let every = when::lasting(length.as_secs());
    notice(format!("querying {} in windows of {every} into {into}; stop with Ctrl-C", args.stream));
    let mut live = Live {
        args,
        into,
        client,
        cursor,
        patience,
        duckdb,
        results,
        known: Vec::new(),
        spool: None,
        said: BTreeSet::new(),
        skipped: 0,
    };
    Box::pin(job::run(&mut source, &mut live, stored, length)).await
}

struct Live<'a> {
    args: &'a Args,
    into: &'a StreamName,
    client: Client,
    cursor: Cursor,
    patience: Patience<'a>,
    duckdb: DuckDb,
    results: Results<'a>,
    /// The columns of earlier windows.
    known: Vec<Column>,
    /// The records of the current window, once it has any.
    spool: Option<Spool>,
    said: BTreeSet<String>,
    /// The user records that were skipped, because their aggregates are in the wrong shard.
    skipped: u64,
}

impl Live<'_> {
    async fn query_and_put(&mut self, spool: &mut Spool, window: Window) -> anyhow::Result<()> {
        let (rows, unreadable) = self.query(spool, window).await?;
        let results = Results { unreadable, ..self.results };

        // A window that is incomplete says so even if it has no result.
        let mut rows = rows.peekable();
        let mark = (unreadable > 0 && rows.peek().is_none()).then(|| Ok("{}".to_owned()));

        let mut batch = vec![];
        let mut bytes = 0;
        for (row, number) in rows.chain(mark).zip(0..) {
            let record = results.record(window, number, &row?)?;
            bytes += record.bytes();
            batch.push(record);
            if bytes >= BATCH_BYTES_TARGET || batch.len() >= BATCH_RECORDS_MAX {
                self.put(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.put(batch).await
    }

    /// The rows of a window's result, and how many of its records could not be read for them.
    async fn query(&self, spool: &mut Spool, window: Window) -> anyhow::Result<(Rows, u64)> {
        let Args { query, null_unreadable, .. } = self.args;
        let start = when::show(Timestamp(window.start));
        let omissions = self.duckdb.check(spool, query, *null_unreadable).await?;
        if let Some(omissions) = &omissions {
            notice(format!("the window of {start} is incomplete, because {omissions}"));
        }

        // The query may need a field that only the unreadable records of this window have.
        let mut unreadable = omissions.map_or(0, |omissions| omissions.count);
        let columns = spool.columns.count();
        let rows = self.duckdb.rows(spool, query, true).await;
        let needs_field = rows.as_ref().is_err_and(|it| it.is::<UnknownColumn>());
        let has_borrowed_field = spool.columns.count() > columns;
        let may_hide_field = spool.non_objects > 0 && !spool.columns.is_word("_data");

        if may_hide_field
            && (needs_field || has_borrowed_field)
            && unreadable == 0
            && !null_unreadable
        {
            unreadable = spool.non_objects;
            let why = format!("{unreadable} of its records are not JSON objects");
            notice(format!("the window of {start} is incomplete, because {why}"));
        }
        match rows {
            Err(error) if needs_field && spool.non_objects == spool.rows => {
                notice(format!("the window of {start} has no result: {error:#}"));
                Ok((Box::new(std::iter::empty()), unreadable))
            }
            rows => Ok((Box::new(rows?), unreadable)),
        }
    }

    async fn put(&mut self, mut records: Vec<Record>) -> anyhow::Result<()> {
        while !records.is_empty() {
            let outcomes = self.client.put_batch(self.into, records.clone()).await;
            let mut failed = outcomes.iter().map(Result::is_err);
            records.retain(|_| failed.next().unwrap_or(true));
            let outcome = outcomes.into_iter().try_for_each(|outcome| outcome.map(drop));
            self.patience.check(outcome).await.context("cannot put a result")?;
        }
        Ok(())
    }
}

impl Sink for Live<'_> {
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()> {
        let spool = match self.spool.take() {
            Some(spool) => spool,
            None => {
                let known = self.args.column.iter().chain(&self.known);
                let wrong_shard = self.args.wrong_shard.unwrap_or(WrongShard::Skip);
                Spool::new(Columns::new(&self.args.query, known), wrong_shard)?
            }
        };
        self.spool.insert(spool).take(records, range)
    }
}

impl Effects for Live<'_> {
    async fn store(&mut self, moves: &[Position], note: &Note) -> anyhow::Result<()> {
        let note = serde_json::to_string(note)?;
        loop {
            match self.patience.check(self.cursor.store(moves, &note).await).await? {
                Some(Commit::Done) => return Ok(()),
                Some(_) => bail!(
                    "another process has taken over the group {}, or an operator has changed it",
                    self.results.group
                ),
                None => {}
            }
        }
    }

    async fn publish(&mut self, window: Window) -> anyhow::Result<Vec<Column>> {
        let Some(mut spool) = self.spool.take() else { return Ok(self.known.clone()) };
        if spool.skipped > 0 {
            self.skipped += spool.skipped;
            notice(format!(
                "skipped {} user records in aggregates with a key of another shard ({} so far). \
                 The KPL sends them again; after other aggregators, use `--wrong-shard keep`",
                spool.skipped, self.skipped
            ));
        }
        if spool.records == 0 {
            return Ok(self.known.clone());
        }

        let outcome = self.query_and_put(&mut spool, window).await;
        for text in spool.notices() {
            if self.said.len() < NOTICES_MAX && self.said.insert(text.clone()) {
                notice(text);
            }
        }
        outcome.with_context(|| {
            let start = when::show(Timestamp(window.start));
            format!("stopped at the window of {start}, which the next start repeats")
        })?;
        Ok(spool.columns.mentioned())
    }

    fn remember(&mut self, columns: &[Column]) {
        self.known = columns.to_vec();
    }
}
