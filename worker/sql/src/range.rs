//! One query over a range of arrival time.
//!
//! Invariant: the query runs only after the whole range was read. Must not know groups or windows.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish};
use tristream_cli::endpoints::explain;
use tristream_cli::{StartArg, screen, when};
use tristream_client::{Client, Start};
use tristream_proto::domain::{HashKeyRange, StoredRecord, Timestamp};

use crate::columns::Columns;
use crate::duckdb::DuckDb;
use crate::shards::{Limit, OVERRUN, Shards};
use crate::source::{Patience, Remote, Sink, read_all};
use crate::spool::{Spool, WrongShard};
use crate::{Args, notice};

pub(crate) async fn run(args: &Args, duckdb: DuckDb) -> anyhow::Result<()> {
    ensure!(
        args.from != Some(StartArg::Fixed(Start::Latest)),
        "--from latest needs --window: specify a time, such as --from 1h"
    );

    let client = args.endpoints.client()?;
    let patience = Patience::new(&args.endpoints, false);
    let mut source = Remote::open(client.clone(), &args.stream, patience).await?;
    source.allows_stale = args.allow_stale;
    let (from, to) = bounds(args, &client).await?;

    let mut shards = Shards::new(&source.stream.map, BTreeMap::new(), from);
    let wrong_shard = args.wrong_shard.unwrap_or(WrongShard::Skip);
    let mut spool = Spool::new(Columns::new(&args.query, &args.column), wrong_shard)?;
    let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    read_all(&mut source, &mut shards, Limit::Tip(to), &mut Progress(&mut spool, bar)).await?;

    let skipped = spool.skipped;
    ensure!(
        skipped == 0 || args.wrong_shard.is_some(),
        "the query did not run, because {skipped} user records are in aggregates with a key of \
         another shard. If the KPL wrote them, it has sent them again: add `--wrong-shard skip`. \
         After other aggregators, add `--wrong-shard keep`"
    );
    if skipped > 0 {
        notice(format!("skipped {skipped} user records in aggregates with a key of another shard"));
    }
    if spool.records == 0 {
        notice("the range has no records");
    }
    let outcome = print(args, &duckdb, &mut spool).await;
    spool.notices().into_iter().for_each(notice);
    outcome
}

/// Where the range begins and ends, by the cluster's time.
async fn bounds(args: &Args, client: &Client) -> anyhow::Result<(Start, Option<Timestamp>)> {
    let from = args.from.unwrap_or(StartArg::Fixed(Start::TrimHorizon));
    if from == StartArg::Fixed(Start::TrimHorizon) && args.to.is_none() {
        return Ok((Start::TrimHorizon, None));
    }

    let now = when::cluster_now(client).await.map_err(|error| explain(error, &args.endpoints))?;
    let from = match from {
        StartArg::Fixed(start) => start,
        StartArg::Ago(age) => Start::Timestamp(now.before(age)),
    };
    let to = args.to.map(|to| to.seen_at(now));

    if let Start::Timestamp(time) = from {
        let end = to.unwrap_or_else(|| now.after(OVERRUN));
        ensure!(time < end, "--from must be before --to, or before now");
    }
    Ok((from, to))
}

async fn print(args: &Args, duckdb: &DuckDb, spool: &mut Spool) -> anyhow::Result<()> {
    if let Some(omissions) = duckdb.check(spool, &args.query, args.null_unreadable).await? {
        bail!(
            "the query did not run, because {omissions}\nTo take such values for NULL, add \
             --null-unreadable. To see their records, select _data."
        );
    }

    if !args.json {
        return duckdb.print(spool, &args.query).await;
    }
    for row in duckdb.rows(spool, &args.query, false).await? {
        screen::line(row?)?;
        // Lets a stop signal through.
        tokio::task::consume_budget().await;
    }
    Ok(())
}

/// Shows how much was read, if standard error is a terminal.
struct Progress<'a>(&'a mut Spool, ProgressBar);

impl Sink for Progress<'_> {
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()> {
        let Progress(spool, bar) = self;
        spool.take(records, range)?;
        let records = HumanCount(spool.records);
        let bytes = HumanBytes(spool.bytes);
        bar.set_message(format!("read {records} records ({bytes} on disk)"));
        bar.tick();
        Ok(())
    }
}
