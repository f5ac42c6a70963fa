//! `--watch`: follows a stream of the user's from every zone while the faults come.
//!
//! Invariant: it only calls ListShards, GetShardIterator and GetRecords, and reads the lag of
//! groups.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tristream_cli::when;
use tristream_client::domain::StreamName;

use crate::cluster::{Cluster, Node, RECOVERY_LIMIT, within};
use crate::load::page::{Children, Page};
use crate::load::reading::{call, follow_all, shards};
use crate::port::{Port, operation};
use crate::run::Run;
use crate::run::fault_window::windows;
use crate::run::observations::foreign_windows;
use crate::run::outcome::Outcome;
use crate::run::tally::Tally;

/// Between two calls of a reader for one shard. The calls count toward the shard's rate limit, if
/// there is one.
const PAUSE: Duration = Duration::from_secs(2);
const BEHIND_PAUSE: Duration = Duration::from_millis(200);
/// The application gets this long after the recovery to write and to catch up.
const AFTERMATH: Duration = Duration::from_secs(5);
/// A producer that has written nothing since the last fault gets this much longer.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(25);
/// The readers begin this much earlier than the watch, in case the clocks of the nodes are behind.
const HEAD_START_MS: u64 = 2_000;

pub(crate) struct Watch {
    stream: String,
    roots: Vec<String>,
    since_ms: u64,
    /// Whether the readers stop at the end of each shard.
    is_ending: Cell<bool>,
    tally: RefCell<Tally>,
}

impl Watch {
    /// Fails unless the stream can be read.
    pub(crate) async fn begin(cluster: &Cluster, stream: &StreamName) -> anyhow::Result<Watch> {
        let port = &cluster.nodes[0].port;
        let stream = stream.to_string();
        let since_ms = when::now().0 - HEAD_START_MS;
        let open = shards(port, &stream).await?.into_iter().filter(|shard| shard.open);
        let roots = open.map(|it| it.shard).collect();
        let watch = Watch {
            stream,
            roots,
            since_ms,
            is_ending: Default::default(),
            tally: Default::default(),
        };
        let first = watch.roots.first().context("it has no open shard")?;
        let iterator = watch.iterator(port, first, None).await?;
        call(port, "GetRecords", json!({"ShardIterator": iterator, "Limit": 1})).await?;
        Ok(watch)
    }

    /// Reads while `faults` runs, and adds the findings to its outcome.
    pub(crate) async fn during(
        self,
        run: &Run<'_>,
        faults: impl Future<Output = Outcome>,
    ) -> Outcome {
        let nodes = run.cluster.first_of_each_zone(1);
        let reader = |(zone, node)| {
            let watch = &self;
            follow_all(self.roots.clone(), move |shard, _| watch.follow(zone, node, shard))
        };
        let readers = try_join_all(nodes.into_iter().enumerate().map(reader));
        let mut readers = Box::pin(futures::future::maybe_done(readers));

        let begun_ms = when::now().0 - run.now_ms();
        let faults = async {
            let mut outcome = faults.await;
            run.say(&format!("reading the rest of {}", self.stream));
            run.progress.begin("reading the watched stream");
            sleep(AFTERMATH).await;
            let calm_ms = outcome.events.iter().map(|it| it.until_ms).max().unwrap_or_default();

            let arrived = within(ARRIVAL_LIMIT, async || {
                ensure!(
                    run.stop.is_cancelled()
                        || self.tally.borrow().has_arrival_after(begun_ms + calm_ms)
                );
                Ok(())
            });
            if arrived.await.is_err() {
                let stream = &self.stream;
                outcome.failures.push(format!("no record arrived in {stream} after the last fault: is its producer still running?"));
            }
            outcome
        };

        let mut outcome = tokio::select! {
            outcome = faults => outcome,
            (never, ()) = futures::future::join(self.follow_lags(run.cluster), &mut readers) => match never {},
        };

        let end_ms = run.now_ms();
        self.is_ending.set(true);
        let _ = timeout(RECOVERY_LIMIT, &mut readers).await;
        let read =
            readers.as_mut().take_output().context("a zone has not reached the end").flatten();
        outcome
            .failures
            .extend(read.err().map(|why| format!("cannot watch {}: {why:#}", self.stream)));

        let tally = self.tally.take();
        for (window, event) in windows(&outcome.events).into_iter().zip(&mut outcome.events) {
            event.gap_ms =
                tally.longest_gap(begun_ms + window.start..begun_ms + window.end.min(end_ms));
        }
        let windows = foreign_windows(&outcome.foreign_faults, &outcome.events);
        for (window, fault) in windows.into_iter().zip(&mut outcome.foreign_faults) {
            fault.gap_ms =
                tally.longest_gap(begun_ms + window.start..begun_ms + window.end.min(end_ms));
        }

        outcome.watch = Some(tally.findings(&self.stream, begun_ms));
        outcome
    }

    async fn iterator(
        &self,
        port: &Port,
        shard: &str,
        after: Option<&String>,
    ) -> anyhow::Result<Value> {
        let mut request = match after {
            Some(number) => {
                json!({"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": number})
            }
            None => {
                json!({"ShardIteratorType": "AT_TIMESTAMP", "Timestamp": self.since_ms / 1_000})
            }
        };
        request["StreamName"] = json!(self.stream);
        request["ShardId"] = json!(shard);
        Ok(call(port, "GetShardIterator", request).await?.body()["ShardIterator"].clone())
    }

    async fn follow(&self, zone: usize, node: &Node, shard: String) -> anyhow::Result<Children> {
        let mut iterator = None;
        let mut last = None;
        let mut pause = Duration::ZERO;

        loop {
            sleep(std::mem::replace(&mut pause, PAUSE)).await;
            if iterator.is_none() {
                iterator = self.iterator(&node.port, &shard, last.as_ref()).await.ok();
            }

            // After any failure the iterator is renewed, because it may expire during a fault.
            let Some(current) = iterator.take() else { continue };
            let is_last = self.is_ending.get();
            let known = self.tally.borrow().length(&shard);
            let response = node
                .port
                .kinesis(operation("GetRecords"), &json!({"ShardIterator": current}))
                .await;

            let response = match response {
                Ok(response) if response.status == 200 => response,
                Ok(refusal) if refusal.exception() == "ResourceNotFoundException" => {
                    return Err(refusal.error());
                }
                _ => continue,
            };

            let page = Page::parse(&shard, &response.bytes)?;
            let is_at_tip = page.is_at_tip();
            let Page { records, next, children, .. } = page;
            let mut tally = self.tally.borrow_mut();
            for (at, record) in records.iter().enumerate() {
                let seconds =
                    response.body()["Records"][at]["ApproximateArrivalTimestamp"].as_f64();
                let arrival_ms = seconds.context("a record has no timestamp")? * 1e3;
                tally.note_record((zone, &node.name), record, arrival_ms.round() as u64);
            }
            last = records.last().map(|it| it.position.number.to_string()).or(last);

            if is_at_tip || next.is_none() {
                tally.note_tip((zone, &node.name), &shard, known);
            } else if !records.is_empty() {
                pause = BEHIND_PAUSE;
            }
            if next.is_none() || is_at_tip && is_last {
                return Ok(children);
            }
            iterator = next.map(Value::from);
        }
    }

    async fn follow_lags(&self, cluster: &Cluster) -> ! {
        loop {
            let groups = cluster.client.group_lags().await.unwrap_or_default();
            for group in groups.into_iter().filter(|group| group.stream == self.stream) {
                self.tally.borrow_mut().note_lag(group.name, group.lag_ms);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}
