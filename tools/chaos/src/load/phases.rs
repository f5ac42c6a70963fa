//! The phases before and after the faults of a run, whichever faults those are.
//!
//! Invariant: a step that fails does not keep the later ones from running. Must not judge.

use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use tokio::time::timeout;
use tristream_checker::history::{Shared, Stored, with};

use super::live::Live;
use super::producers::Producers;
use super::reading;
use crate::cluster::RECOVERY_LIMIT;
use crate::port::Port;

/// Records that each producer puts on average before the first fault, and after the last.
const ACKS_BEFORE: usize = 10;
const ACKS_AFTER: usize = 40;
/// Reading back may take this much longer than the run has so far.
const READING_LIMIT: Duration = Duration::from_secs(300);

/// Waits until there are records to lose.
pub async fn warm_up(producers: &mut Producers) -> anyhow::Result<()> {
    producers.wait_acks(ACKS_BEFORE * producers.count(), 2 * RECOVERY_LIMIT).await
}

/// Waits until puts succeed again, unless the recovery has failed, and stops the clients. Returns
/// whether the cluster has recovered, and how the producers and the readers ended.
pub async fn calm(
    recovered: anyhow::Result<()>,
    producers: &mut Producers,
    live: &mut Live,
) -> (anyhow::Result<()>, [anyhow::Result<()>; 2]) {
    let recovered = match recovered {
        Ok(()) => producers.wait_acks(ACKS_AFTER * producers.count(), RECOVERY_LIMIT).await,
        failed => failed,
    };
    (recovered, [producers.stop().await.map(drop), live.stop().await])
}

/// Reads the whole stream from each port, as the reader of its name.
pub async fn read_back(
    readers: impl IntoIterator<Item = (&'static str, Port)>,
    stream: &str,
    history: &Shared,
) -> anyhow::Result<()> {
    let readings = readers.into_iter().map(|(reader, port)| async move {
        read_back_keeping(reader, &port, stream, history, &mut |_| true).await
    });
    join_all(readings).await.into_iter().collect()
}

/// The same for one reader, of whose records the history gets those that `keeps` accepts.
pub(crate) async fn read_back_keeping(
    reader: &'static str,
    port: &Port,
    stream: &str,
    history: &Shared,
    keeps: &mut (dyn FnMut(&Stored) -> bool + Send),
) -> anyhow::Result<()> {
    let limit = READING_LIMIT + with(history, |history| history.age());
    let read =
        timeout(limit, reading::read_all_keeping(port, stream, reader, history, keeps)).await;
    with(history, |history| history.reader_ends(reader));
    read.with_context(|| format!("{reader} was not read in time")).flatten()
}
