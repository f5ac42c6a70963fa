//! The jobs of a restored cluster, which no worker runs until an operator resumes them.
//!
//! Invariant: a job that is created after the restore is never paused, even under the same name.

use std::io;
use std::time::Duration;

use crate::table_group;
use bytes::Bytes;
use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_jobs::Job;
use tristream_proto::domain::Timestamp;
use tristream_router::{Error, Router};
use tristream_state::metadata::Command;
use tristream_tables::Request;

use super::Jobs;
use crate::tables::job_table::{call, parsed};

const RESUME_TIME: Duration = Duration::from_secs(10);

/// The jobs in the rows of a backup.
pub fn in_rows(rows: Bytes) -> io::Result<Vec<Job>> {
    let (_, jobs) = table_group::offline::edit(rows, |rows| {
        let mut jobs = Vec::new();
        let mut scan = json!({});
        loop {
            let request = Request::parse(&call("Scan", scan.clone()));
            let response = request.map_or_else(Ok, |it| it.run(rows, Timestamp::default()))?;
            match response.code() {
                "ok" => {}
                // The first job creates the table.
                "ResourceNotFoundException" => return Ok(jobs),
                other => return Err(io::Error::other(format!("Scan failed: {other}"))),
            }

            let page: Value = serde_json::from_slice(&response.body)?;
            jobs.extend(page["Items"].as_array().into_iter().flatten().filter_map(parsed));
            let Some(last) = page.get("LastEvaluatedKey") else { return Ok(jobs) };
            scan["ExclusiveStartKey"] = last.clone();
        }
    })?;
    Ok(jobs)
}

impl Jobs {
    /// Whether a restore has paused this job.
    pub fn is_paused(&self, job: &Job) -> bool {
        self.view().paused_jobs.get(&job.arn) == Some(&job.created)
    }
}

/// Lets workers run the jobs that a restore has paused.
#[boxed]
pub async fn resume(router: &Router) -> Result<(), Error> {
    router.commit(&Command::ResumeJobs, RESUME_TIME).await.map(drop)
}
