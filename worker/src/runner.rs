//! Passes the batches of a group's member to a job's work, and commits each when its work is done.
//!
//! Invariants: a shard reads at most one batch ahead, so a destination that is down costs no
//! memory. Work on a shard that the member has lost is abandoned. Must not know what the work is.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tristream_client::domain::Retry;
use tristream_client::{Batch, Commit, Error, Member};

use crate::progress::{Counts, Progress, Trouble, Turn};

/// How long batches may still take when the runner stops. After that another member repeats them.
const STOP_TIME: Duration = Duration::from_secs(3);
const FENCE_PERIOD: Duration = Duration::from_millis(250);

/// What a job does with a batch.
pub(crate) trait Work: Send + Sync {
    /// Returns only when every record is delivered, set aside or left out on purpose.
    fn process<'a>(&'a self, batch: &'a Batch, turn: &'a mut Turn) -> BoxFuture<'a, Counts>;
}

/// Runs until `stop` resolves, or an error is final for the member.
pub(crate) async fn run(
    mut member: Member,
    work: Arc<dyn Work>,
    progress: &Progress,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let mut batches = JoinSet::new();
    let mut stop = std::pin::pin!(stop);
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            Some(ended) = batches.join_next() => {
                // The member would hand out the batch again at once.
                ended.map_err(|panic| Error::Invalid(format!("the worker has a bug: {panic}")))?;
            }
            Some(gap) = member.next_gap() => progress.note(&Trouble::new("Stream.RecordsExpired", gap)),
            batch = member.next() => match batch {
                Ok(batch) => drop(batches.spawn(process(batch, work.clone(), progress.clone()))),
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) => progress.note(&Trouble::new("Cluster.Unavailable", error)),
            },
        }
    }
    let _ = timeout(STOP_TIME, async { while batches.join_next().await.is_some() {} }).await;
    Ok(())
}

async fn process(batch: Batch, work: Arc<dyn Work>, progress: Progress) {
    let mut turn = progress.turn(batch.shard);
    let fenced = async {
        while !batch.is_fenced() {
            sleep(FENCE_PERIOD).await;
        }
    };
    let mut counts = tokio::select! {
        biased;
        counts = work.process(&batch, &mut turn) => counts,
        () = fenced => return,
    };
    drop(turn);
    if batch.expired > 0 {
        counts.discarded += batch.expired;
        let why =
            format!("{} records of {} expired before they were done", batch.expired, batch.shard);
        progress.note(&Trouble::new("Stream.RecordsExpired", why));
    }
    // The member goes on trying a commit whose outcome is unknown.
    if batch.commit().await != Ok(Commit::Fenced) {
        progress.add(counts);
    }
}
