//! `tristream tail --group`: prints the batches of a member of a consumer group.
//!
//! Invariant: a batch is committed only after all its lines are written and flushed. Must not know
//! how a line looks.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tristream_client::{Batch, Client, Commit, Error, Gap, GroupOptions};
use tristream_proto::domain::Retry;

use super::caught_up::Backlog;
use super::show::{Output, Show};
use super::{Args, Warned};
use crate::endpoints::explain;
use crate::screen;
use crate::stop_signals::StopSignals;

/// How long printing and committing may each still take after Ctrl-C. The output may be blocked, or
/// the cluster down.
const STOP_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(client: &Client, args: &Args, name: &str) -> anyhow::Result<ExitCode> {
    if args.from.is_in_one_shard() {
        bail!("--group reads all shards, so --from must be latest, trim-horizon or a time");
    }

    let explain = |error| match error {
        Error::LimitExceeded(_) => anyhow!("{error} (see `tristream group list`)"),
        error => explain(error, &args.endpoints),
    };

    let mut options = GroupOptions::default();
    options.start = args.from.resolve(client).await.map_err(explain)?;
    options.member_name = format!("tail-{}", std::process::id());
    let mut member = client.group_with(&args.stream, name, options).await.map_err(explain)?;

    let mut end = JoinSet::new();
    if args.no_follow {
        let backlog = Box::pin(Backlog::find(client, args, name)).await.map_err(explain)?;
        end.spawn(Box::pin(backlog.committed()));
    }

    let mut signals = StopSignals::listen()?;
    let mut show = Show::of(args);
    let mut warned = Warned::default();
    // At most one per shard. They overlap, so that no shard waits for the commits of the others.
    let mut commits = JoinSet::<Result<Commit, Error>>::new();

    let mut gaps = Vec::new();
    let mut has_expired = false;

    let outcome = loop {
        let batch = tokio::select! {
            biased;
            () = signals.next() => break Ok(()),
            Some(ended) = end.join_next() => {
                // Newer records may have been printed too.
                while let Some(commit) = commits.join_next().await {
                    commit?.map_err(explain)?;
                }

                let unread = std::iter::from_fn(|| member.next_gap().now_or_never().flatten());
                for gap in unread.chain(ended?.map_err(explain)?) {
                    report(gap, &mut gaps);
                }
                return super::finish(has_expired || !gaps.is_empty());
            }
            // A fenced commit needs no message: the next holder of the shard goes on.
            Some(commit) = commits.join_next() => {
                match commit? {
                    Ok(_) => warned.trouble = false,
                    Err(error) if args.no_follow => return Err(explain(error)),
                    Err(error) => warned.trouble(&error),
                }
                continue;
            }
            Some(gap) = member.next_gap() => {
                report(gap, &mut gaps);
                continue;
            }
            batch = member.next() => batch,
        };

        let batch = match batch {
            Ok(batch) => batch,
            Err(error) if args.no_follow || error.retry() == Retry::Never => {
                return Err(explain(error));
            }
            Err(error) => {
                warned.trouble(&error);
                continue;
            }
        };

        has_expired |= batch.expired > 0;
        let mut printing = Box::pin(print(batch, &mut show));
        let (printed, is_stopped) = tokio::select! {
            biased;
            printed = &mut printing => (printed, false),
            () = signals.next() => match timeout(STOP_TIME, printing).await {
                Ok(printed) => (printed, true),
                Err(_) => break Ok(()),
            },
        };

        match printed {
            Ok(batch) => _ = commits.spawn(batch.commit()),
            Err(error) => break Err(error),
        }
        if is_stopped {
            break Ok(());
        }
    };

    let _ = timeout(STOP_TIME, async { while commits.join_next().await.is_some() {} }).await;
    outcome?;
    Ok(ExitCode::SUCCESS)
}

/// Tells the user of a gap, unless it is the last one that was reported for its shard.
fn report(gap: Gap, last_gaps: &mut Vec<Gap>) {
    if last_gaps.contains(&gap) {
        return;
    }

    screen::say(format!("tristream: {gap}"));
    last_gaps.retain(|earlier| earlier.shard != gap.shard);
    last_gaps.push(gap);
}

/// Returns the batch once its lines are flushed.
async fn print(batch: Batch, show: &mut Show) -> io::Result<Batch> {
    if batch.expired > 0 {
        let count = batch.expired;
        let shard = batch.shard;
        screen::say(format!(
            "tristream: {count} records of a repeated batch of {shard} have expired"
        ));
    }
    show.batch = Some(batch.id);
    let mut lines = Vec::with_capacity(batch.records.len());
    for record in &batch.records {
        show.record(record, batch.range, |output| {
            match output {
                Output::Line(line) => lines.push(line),
                Output::Note(note) => screen::say(format!("tristream: {note}")),
            }
            Ok(())
        })?;
    }
    // On another thread, so that a blocked pipe does not block the signals.
    tokio::task::spawn_blocking(move || screen::whole_lines(lines)).await??;
    Ok(batch)
}
