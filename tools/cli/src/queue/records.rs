//! `tristream queue receive` and `restore`.
//!
//! Invariants: a record is acknowledged only after it was written to standard output. Dead letters
//! that were only looked at are visible again afterwards. A restore ends even if its records keep
//! failing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;

use crate::group::show::several;
use crate::screen::{self, harmless};
use crate::stream::api::{Api, items, text};
use crate::when;

const BATCH: usize = 10;
/// How long dead letters stay hidden if the command is interrupted.
const HOLD_SECONDS: u32 = 300;
const PROGRESS_EVERY: usize = 5_000;

#[derive(Debug, clap::Args)]
pub(super) struct Receive {
    /// Name or ARN of the queue.
    pub(super) queue: String,
    /// Receive dead letters. They stay visible, unless you add --ack or --visibility.
    #[arg(long)]
    dead: bool,
    /// Acknowledge each record after printing it, which removes it from the queue.
    #[arg(long)]
    ack: bool,
    /// Stop after this many records.
    #[arg(long, default_value_t = BATCH)]
    count: usize,
    /// Stop when no record has arrived for this time (1 to 20).
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=20))]
    wait: u32,
    /// Hide the records for this time instead of the queue's visibility timeout.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(..=43_200))]
    visibility: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Restore {
    /// Name or ARN of the queue.
    pub(super) queue: String,
    /// IDs of dead letters, as `tristream queue receive --dead` prints them.
    #[arg(required_unless_present = "all")]
    ids: Vec<String>,
    /// Restore all dead letters.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

pub(super) struct Queue {
    api: Api,
    arn: String,
    /// Its dead letters when the command began.
    dead: Option<u64>,
    /// The newest handles of the records to make visible at the end, by record ID.
    held: BTreeMap<String, Value>,
}

impl Queue {
    pub(super) fn new(api: Api, queue: &Value) -> Queue {
        let arn = text(&queue["arn"]);
        let scope = arn.split(':').nth(4).zip(arn.split(':').nth(3));
        Queue { api: api.within(scope), dead: queue["dead"].as_u64(), arn, held: BTreeMap::new() }
    }

    pub(super) async fn print(mut self, args: Receive, json: bool) -> anyhow::Result<()> {
        let side = if args.dead { "DeadLetterQueue" } else { "Queue" };
        // Records stay hidden until the end, so that one command does not use up all their
        // receives.
        let holds = !args.ack && args.visibility.map_or(args.dead, |seconds| seconds == 0);
        let seconds = if holds { Some(HOLD_SECONDS) } else { args.visibility };

        let mut count = 0;
        let printed = async {
            while count < args.count {
                let records = self.receive(side, args.count - count, args.wait, seconds).await?;
                if records.is_empty() {
                    break;
                }

                count += records.len();
                if holds {
                    self.held.extend(records.iter().map(|it| (id(it), entry(it))));
                }
                for record in &records {
                    screen::line(line(record, json)?)?;
                }
                if args.ack {
                    self.settle(
                        &format!("Acknowledge{side}Records"),
                        records.iter().map(entry).collect(),
                    )
                    .await?;
                }
            }
            anyhow::Ok(())
        };

        printed.await.and(self.release(side).await)?;
        let fate = if args.ack { "received and acknowledged" } else { "received" };
        screen::say(format!("{fate} {}", several(count, "record")));
        Ok(())
    }

    pub(super) async fn restore(mut self, args: Restore, json: bool) -> anyhow::Result<()> {
        const SIDE: &str = "DeadLetterQueue";
        let dead =
            self.dead.context("nothing was restored: try again when the queue can be counted")?
                as usize;
        let mut missing = BTreeSet::from_iter(args.ids);
        let mut seen = BTreeSet::new();
        let mut count = 0;

        let restored = async {
            while seen.len() < dead && (args.all || !missing.is_empty()) {
                let records = self.receive(SIDE, BATCH, 1, Some(HOLD_SECONDS)).await?;
                let is_over = records.iter().all(|it| self.held.contains_key(&id(it)));

                let before = seen.len();
                let mut chosen = Vec::new();
                for record in &records {
                    if seen.insert(id(record)) && (args.all || missing.remove(&id(record))) {
                        chosen.push(entry(record));
                    } else {
                        self.held.insert(id(record), entry(record));
                    }
                }

                count += self.settle("RestoreDeadLetterQueueRecords", chosen).await?;
                if is_over {
                    break;
                }
                if before / PROGRESS_EVERY < seen.len() / PROGRESS_EVERY {
                    screen::say(format!("{} of {dead} dead letters examined", seen.len()));
                }
            }
            anyhow::Ok(())
        };

        let restored = restored.await.and(self.release(SIDE).await);
        screen::line(if json {
            json!({ "restored": count }).to_string()
        } else {
            format!("restored {}", several(count, "dead letter"))
        })?;
        restored?;

        let missing = harmless(&Vec::from_iter(missing).join(", "));
        ensure!(missing.is_empty(), "not among the visible dead letters: {missing}");
        ensure!(
            !args.all || count >= dead,
            "another receiver holds {}: try again after its visibility timeout",
            several(dead - count, "dead letter")
        );
        Ok(())
    }

    async fn receive(
        &self,
        side: &str,
        limit: usize,
        wait: u32,
        seconds: Option<u32>,
    ) -> anyhow::Result<Vec<Value>> {
        let input = json!({
            "QueueARN": self.arn,
            "Limit": limit.min(BATCH),
            "WaitTimeSeconds": wait,
            "VisibilityTimeoutSeconds": seconds,
        });
        let mut output = self.api.call(&format!("Receive{side}Records"), input).await?;
        Ok(serde_json::from_value(output["QueueRecords"].take())?)
    }

    /// Returns the number of entries. One that fails is an error.
    async fn settle(&self, operation: &str, entries: Vec<Value>) -> anyhow::Result<usize> {
        for batch in entries.chunks(BATCH) {
            let output =
                self.api.call(operation, json!({ "QueueARN": self.arn, "Entries": batch })).await?;
            if let failed @ [first, ..] = items(&output["Failed"]) {
                bail!(
                    "{operation} failed for {}: {}",
                    several(failed.len(), "record"),
                    text(&first["ErrorMessage"])
                );
            }
        }
        Ok(entries.len())
    }

    async fn release(&self, side: &str) -> anyhow::Result<()> {
        let mut entries: Vec<_> = self.held.values().cloned().collect();
        entries.iter_mut().for_each(|entry| entry["VisibilityTimeoutSeconds"] = 0.into());
        let released = self.settle(&format!("Update{side}RecordsVisibility"), entries).await;
        released.map(drop).with_context(|| format!("some records stay hidden for {HOLD_SECONDS} s"))
    }
}

fn id(record: &Value) -> String {
    text(&record["RecordId"])
}

fn entry(record: &Value) -> Value {
    json!({ "ReceiptHandle": record["ReceiptHandle"] })
}

fn line(record: &Value, json: bool) -> anyhow::Result<String> {
    let data = BASE64.decode(text(&record["Data"]))?;
    let time = |name: &str| {
        when::show(Timestamp((record[name].as_f64().unwrap_or_default() * 1e3).round() as u64))
    };
    let count = &record["ReceiveCount"];
    let key = &record["PartitionKey"];
    if !json {
        let data = str::from_utf8(&data).map_or_else(|_| data.escape_ascii().to_string(), harmless);
        return Ok(format!("{} {count} {} {data}", id(record), harmless(&text(key))));
    }
    let mut line = json!({
        "id": id(record),
        "receipt_handle": record["ReceiptHandle"],
        "receive_count": count,
        "arrival": time("ApproximateArrivalTimestamp"),
        "first_receive": time("FirstReceiveTimestamp"),
        "partition_key": key,
    });
    match String::from_utf8(data) {
        Ok(text) => line["data"] = text.into(),
        Err(_) => line["data_base64"] = record["Data"].clone(),
    }
    Ok(line.to_string())
}
