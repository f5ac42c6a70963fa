//! Reads the table of jobs: the deliveries, channels and mappings of all accounts.
//!
//! The creation and the deletion of a stream depend on its jobs. `consumer_groups/jobs/` writes the
//! table. Invariant: every read is consistent.

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_jobs::Job;
use tristream_proto::domain::{Incarnation, StreamName};
use tristream_router::Error;
use tristream_state::metadata::{Stream, StreamMode};
use tristream_tables::Call;

use super::Tables;
use super::internal_calls;

pub(crate) const TABLE: &str = "tristream.jobs";
/// The placeholder for the table's account and region.
pub(crate) const SCOPE: &str = "cluster";

impl Tables {
    /// The ARN of the channel of a stream, which the caller took from a confirmed view.
    #[boxed]
    pub async fn channel_of(&self, stream: &Stream) -> Result<Option<String>, Error> {
        if stream.mode != StreamMode::OnDemand
            || stream.is_of_delivery()
            || self.router.view().tables.is_none()
        {
            return Ok(None);
        }
        let get = json!({"Key": {"arn": stream_claim(stream.incarnation)}, "ConsistentRead": true});
        let found = internal_calls::run(self, call("GetItem", get)).await?.unwrap_or_default();
        Ok(found["Item"]["channel"]["S"].as_str().map(str::to_owned))
    }

    /// Fails with `Invalid` if a channel keeps the stream from being deleted or provisioned.
    #[boxed]
    pub async fn check_no_channel(&self, stream: &Stream) -> Result<(), Error> {
        let Some(arn) = self.channel_of(stream).await? else { return Ok(()) };
        let name = stream.name.plain();
        Err(Error::Invalid(format!(
            "Stream {name} has the channel {arn}. Delete the channel first."
        )))
    }

    /// The number of jobs whose ARNs begin with `prefix`.
    #[boxed]
    pub async fn count_jobs(&self, prefix: &str) -> Result<usize, Error> {
        Ok(list(self).await?.iter().filter(|job| job.arn.starts_with(prefix)).count())
    }
}

/// All jobs that this version can read.
pub(crate) async fn list(tables: &Tables) -> Result<Vec<Job>, Error> {
    let mut jobs = Vec::new();
    let add = |item: &Value| {
        jobs.extend(parsed(item));
        Some(())
    };
    let scan = json!({"TableName": TABLE, "ConsistentRead": true});
    internal_calls::read(tables, (SCOPE, SCOPE), "Scan", scan, add).await?;
    Ok(jobs)
}

/// The job that has this ARN.
pub(crate) async fn get(tables: &Tables, arn: &str) -> Result<Option<Job>, Error> {
    if tables.router.confirmed_view().await?.tables.is_none() {
        return Ok(None);
    }
    let get = json!({"Key": {"arn": {"S": arn}}, "ConsistentRead": true});
    let found = internal_calls::run(tables, call("GetItem", get)).await?;
    Ok(found.and_then(|found| parsed(&found["Item"])))
}

/// The names of the streams of all DirectPut deliveries.
#[boxed]
pub(crate) async fn direct_put_streams(tables: &Tables) -> Result<Vec<StreamName>, Error> {
    Ok(list(tables).await?.into_iter().filter(Job::is_direct_put).map(|job| job.stream).collect())
}

/// A call on the table of jobs.
pub(crate) fn call(operation: &str, mut body: Value) -> Call {
    body["TableName"] = TABLE.into();
    internal_calls::call(SCOPE, SCOPE, operation, &body)
}

/// The key of the item by which a channel claims its stream.
pub(crate) fn stream_claim(stream: Incarnation) -> Value {
    json!({"S": format!("stream/{}", stream.0)})
}

pub(crate) fn parsed(item: &Value) -> Option<Job> {
    serde_json::from_str(item["job"]["S"].as_str()?).ok()
}
