//! The claims of a channel on its name and on its stream, which are further items in the table of
//! jobs.
//!
//! Invariant: one transaction creates or deletes a channel and both claims, so concurrent calls
//! cannot give two channels the same name or stream.

use serde_json::{Value, json};
use tristream_jobs::Job;
use tristream_state::metadata::{StreamStatus, View};

use super::text;
use crate::tables::job_table::stream_claim;

/// The `ChannelStatus`. A channel fails if its stream was deleted during a creation that was not
/// confirmed.
pub fn channel_status(view: &View, job: &Job) -> &'static str {
    match view.stream(&job.stream) {
        Some(it)
            if Some(it.incarnation) == job.incarnation() && it.status != StreamStatus::Deleting =>
        {
            if job.closed.is_some() {
                "DELETING"
            } else {
                "ACTIVE"
            }
        }
        _ => "FAILED",
    }
}

/// The actions that store a new job, with its claims if it is a channel.
pub(super) fn creation(job: &Job, own: Value) -> Vec<(&'static str, Value)> {
    with_claims(
        job,
        "Put",
        own,
        |key| json!({"Item": {"arn": key, "channel": text(&job.arn)}, "ConditionExpression": "attribute_not_exists(arn)"}),
    )
}

/// The actions that delete a job. A repeat leaves the claims of a later channel alone.
pub(super) fn deletion(job: &Job, own: Value) -> Vec<(&'static str, Value)> {
    with_claims(job, "Delete", own, |key| {
        json!({
            "Key": {"arn": key},
            "ConditionExpression": "channel = :own",
            "ExpressionAttributeValues": {":own": text(&job.arn)},
        })
    })
}

fn with_claims(
    job: &Job,
    action: &'static str,
    own: Value,
    claim: impl Fn(Value) -> Value,
) -> Vec<(&'static str, Value)> {
    let Some(stream) = job.incarnation() else { return vec![(action, own)] };
    let name = text(format!("name/{}/{}/{}", job.account(), job.region(), job.name));
    [own, claim(name), claim(stream_claim(stream))].map(|body| (action, body)).into()
}
