//! The seven operations on the records of a queue: receive, acknowledge, change the visibility, and
//! restore.
//!
//! Their lists are written without a tree of values, and a valid request formats no text.

use std::time::Duration;

use tristream_aws::{Output, Write};
use tristream_services::queues::{Action, Receive, Received};

use super::checked_arn;
use super::shapes::VISIBILITY_SECONDS_MAX;
use crate::services::kinesis::validate::{Checks, Text};
use crate::services::kinesis::{Api, Error, Members, Reply, Value, exception};

const RECORDS_MAX: i64 = 10;
const WAIT_SECONDS: i64 = 9;
const WAIT_SECONDS_MAX: i64 = 20;
const HANDLE: Text = Text::new(1, 1_024);

/// Whether an operation is for ordinary records or for dead letters.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Side {
    Live,
    Dead,
}

/// What an operation does with each receipt handle.
#[derive(Clone, Copy)]
pub(crate) enum Verb {
    Acknowledge,
    Hide,
    Restore,
}

pub(crate) async fn receive(api: &Api, mut input: Members, side: Side) -> Result<Reply, Error> {
    let limit = input.integer("Limit")?;
    let wait = input.integer("WaitTimeSeconds")?;
    let seconds = input.integer("VisibilityTimeoutSeconds")?;
    let mut checks = Checks::new();
    checks.integer("limit", limit, 1, RECORDS_MAX);
    checks.integer("waitTimeSeconds", wait, 1, WAIT_SECONDS_MAX);
    checks.integer("visibilityTimeoutSeconds", seconds, 0, VISIBILITY_SECONDS_MAX);
    let arn = checked_arn(checks, input.text("QueueARN")?)?;
    // It may refer to the body, whose budget a waiting call must not hold.
    drop(input);

    let queue = api.active_queue(&arn).await?;
    let receive = Receive {
        is_dead: side == Side::Dead,
        limit: limit.unwrap_or(RECORDS_MAX) as u32,
        wait: Duration::from_secs(wait.unwrap_or(WAIT_SECONDS) as u64),
        visibility_seconds: seconds.map(|it| it as u32),
    };
    let records =
        api.queues.receive(&queue, receive).await.map_err(|it| api.queue_error(&queue, it))?;
    Ok(Members::new().with("QueueRecords", Value::direct(Deliveries(records))).into())
}

pub(crate) async fn settle(
    api: &Api,
    mut input: Members,
    side: Side,
    verb: Verb,
) -> Result<Reply, Error> {
    const HANDLE_PATH: &str = "entries.member.receiptHandle";
    const SECONDS_PATH: &str = "entries.member.visibilityTimeoutSeconds";
    let entries = input.list("Entries")?.unwrap_or_default();
    let mut checks = Checks::new();
    let count = entries.len();
    checks.length("entries", count, &format_args!("{count} entries"), 1, RECORDS_MAX as usize);
    let mut handles = Vec::with_capacity(count);
    let mut actions = Vec::with_capacity(count);
    for entry in entries {
        let mut entry = entry.into_structure()?.unwrap_or_default();
        let handle = entry.text("ReceiptHandle")?;
        checks.required(HANDLE_PATH, &handle);
        checks.text(HANDLE_PATH, handle.as_deref(), HANDLE);
        handles.push(handle.unwrap_or_default());
        actions.push(match verb {
            Verb::Acknowledge => Action::Acknowledge,
            Verb::Restore => Action::Restore,
            Verb::Hide => {
                let seconds = entry.integer("VisibilityTimeoutSeconds")?;
                checks.required(SECONDS_PATH, &seconds);
                checks.integer(SECONDS_PATH, seconds, 0, VISIBILITY_SECONDS_MAX);
                Action::Hide { seconds: seconds.unwrap_or_default() as u32 }
            }
        });
    }
    let arn = checked_arn(checks, input.text("QueueARN")?)?;

    let queue = api.active_queue(&arn).await?;
    let entries: Vec<_> = handles.iter().map(String::as_str).zip(actions).collect();
    let results = api.queues.settle(&queue, side == Side::Dead, &entries).await;
    let results = results.map_err(|it| api.queue_error(&queue, it))?;
    let (successful, failed) =
        handles.into_iter().zip(results).partition(|(_, result)| result.is_ok());
    let output = Members::new().with("Successful", Value::direct(Results(successful)));
    Ok(output.with("Failed", Value::direct(Results(failed))).into())
}

#[derive(Debug)]
struct Deliveries(Vec<Received>);

impl Output for Deliveries {
    fn write(&self, out: &mut impl Write) {
        out.list(&self.0, |out, received| {
            let key = received.record.partition_key.as_str();
            out.begin_members(6 + usize::from(!key.is_empty()));
            out.plain_name(0, "ReceiptHandle");
            out.plain_text(&received.handle);
            out.plain_name(1, "RecordId");
            out.plain_text(&received.id);
            out.plain_name(2, "Data");
            out.blob(&received.record.data);
            out.plain_name(3, "ApproximateArrivalTimestamp");
            out.time(received.record.arrival);
            out.plain_name(4, "FirstReceiveTimestamp");
            out.time(received.first_received);
            out.plain_name(5, "ReceiveCount");
            out.integer(received.count.into());
            if !key.is_empty() {
                out.plain_name(6, "PartitionKey");
                out.text(key);
            }
            out.end_members();
        });
    }
}

/// Receipt handles, and why each was refused.
#[derive(Debug)]
struct Results(Vec<(String, Result<(), &'static str>)>);

impl Output for Results {
    fn write(&self, out: &mut impl Write) {
        out.list(&self.0, |out, (handle, result)| {
            out.begin_members(if result.is_ok() { 1 } else { 3 });
            out.plain_name(0, "ReceiptHandle");
            out.text(handle);
            if let Err(why) = result {
                out.plain_name(1, "ErrorCode");
                out.plain_text(exception::INVALID);
                out.plain_name(2, "ErrorMessage");
                out.text(why);
            }
            out.end_members();
        });
    }
}
