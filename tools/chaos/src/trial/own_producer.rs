//! The producer of a trial that has none of the user's.
//!
//! Invariant: each record has an ID that no other trial has used, and the records of a key are
//! stored in the order of their IDs.

use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tristream_checker::recording::trial::testimony::IdRule;
use tristream_cli::text_file;

use crate::port::{Port, operation};

const USUAL_TEMPLATE: &str = r#"{"id": "{{id}}", "key": "{{key}}", "number": {{number}}}"#;
/// Each call has one record of each key. Every shard of a trial gets some of these keys.
const KEYS: u64 = 8;
const PAUSE: Duration = Duration::from_millis(160);
/// An ID is a random prefix of nine digits, and so many digits of the record's number. That fits a
/// column of text, an integer of 64 bits, and a number of JavaScript.
const NUMBER_DIGITS: usize = 6;

/// The data of records.
#[derive(Clone, Debug)]
pub(super) struct Template(String);

impl FromStr for Template {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Template> {
        let text = match text.strip_prefix('@') {
            Some(path) => text_file::read(Path::new(path))?.trim_end().to_owned(),
            None => text.to_owned(),
        };
        ensure!(text.contains("{{id}}"), "it must have {{{{id}}}}, where each record gets its ID");
        Ok(Template(text))
    }
}

/// Makes the records of one trial.
#[derive(Clone)]
pub(super) struct Records {
    template: String,
    prefix: u32,
}

impl Records {
    pub(super) fn new(template: Option<&Template>) -> Records {
        let template = template.map_or(USUAL_TEMPLATE, |template| &template.0).to_owned();
        Records { template, prefix: rand::random_range(100_000_000..900_000_000) }
    }

    pub(super) fn id_rule(&self) -> anyhow::Result<IdRule> {
        format!("/{}[0-9]{{{NUMBER_DIGITS}}}/", self.prefix).parse()
    }

    fn record(&self, number: u64) -> Value {
        let key = format!("key-{}", number % KEYS);
        let id = format!("{}{number:0NUMBER_DIGITS$}", self.prefix);
        let data = self.template.replace("{{id}}", &id).replace("{{key}}", &key);
        let data = data.replace("{{number}}", &number.to_string());
        json!({"PartitionKey": key, "Data": STANDARD.encode(data)})
    }
}

pub(super) struct OwnProducer {
    is_running: watch::Sender<bool>,
    task: JoinSet<()>,
}

impl OwnProducer {
    /// It is paused at first.
    pub(super) fn new(port: Port, stream: String, records: Records) -> OwnProducer {
        let (is_running, may_run) = watch::channel(false);
        let mut task = JoinSet::new();
        task.spawn(Box::pin(produce(port, stream, records, may_run)));
        OwnProducer { is_running, task }
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.is_running.send_replace(is_running);
    }

    pub(super) async fn stop(&mut self) {
        self.task.shutdown().await;
    }
}

async fn produce(port: Port, stream: String, records: Records, mut may_run: watch::Receiver<bool>) {
    let mut connection = None;
    let mut next = 1;
    let mut batch = Vec::new();

    while may_run.wait_for(|is_running| *is_running).await.is_ok() {
        if batch.is_empty() {
            batch.extend((next..next + KEYS).map(|number| records.record(number)));
            next += KEYS;
        }

        // The witness notes every failure, and the trial ends if they persist.
        let request = json!({"StreamName": stream, "Records": batch});
        let sent = port.kinesis_over(&mut connection, operation("PutRecords"), &request).await;
        if let Ok(response) = sent {
            let mut results = response.body()["Records"].as_array().into_iter().flatten();
            batch.retain(|_| results.next().is_none_or(|it| it["SequenceNumber"].is_null()));
        }
        sleep(PAUSE).await;
    }
}
