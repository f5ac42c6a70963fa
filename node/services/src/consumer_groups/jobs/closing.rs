//! Lets a channel deliver the records of its open period before it is deleted.
//!
//! Invariant: a channel that no worker can run is deleted at once, so a lost bucket or role never
//! blocks a deletion. Must not know how records are delivered.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_boxed::boxed;
use tristream_jobs::Job;
use tristream_proto::domain::{RecordPosition, Timestamp};
use tristream_router::Error;

use super::Jobs;
use crate::consumer_groups::store;

/// How long one call waits. SDKs wait 30 s or more for a response.
const WAIT_MAX: Duration = Duration::from_secs(20);
const CHECK_PAUSE: Duration = Duration::from_millis(250);

impl Jobs {
    /// Whether a worker runs the job, and has yet to deliver a record that arrived until `time`.
    #[boxed]
    pub async fn is_delivering(&self, job: &Job, time: Timestamp) -> Result<bool, Error> {
        if !self.can_deliver(job) {
            return Ok(false);
        }

        let view = self.confirmed_view().await?;
        let (Some(stream), Some(key)) = (view.stream(&job.stream), self.key(job)) else {
            return Ok(false);
        };
        let group = store::load(self.tables(), &key).await?;

        for shard in stream.map.shards() {
            let lease = group.leases.get(&shard.id);
            if lease.is_some_and(|lease| lease.ended) {
                continue;
            }

            let from = lease.map_or(RecordPosition::default(), |it| it.position.position_after());
            let (page, _) = match self.groups.inner.reads.read(shard, from, 1, 1).await {
                // The worker cannot read these records either.
                Err(Error::KeyRefused(_)) => return Ok(false),
                read => read?,
            };
            if page.records.first().is_some_and(|record| record.arrival <= time) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn can_deliver(&self, job: &Job) -> bool {
        match self.status(job).state.as_str() {
            "running" => true,
            // A worker takes up a new job within a second.
            "no worker" => job
                .plan()
                .is_ok_and(|plan| self.workers.lock().check(&plan.names(), Instant::now()).is_ok()),
            _ => false,
        }
    }

    /// Waits until a channel that is closing has delivered its records, or cannot.
    #[boxed]
    pub async fn wait_closed(&self, job: &Job, closed: Timestamp) -> Result<(), Error> {
        let until = Instant::now() + WAIT_MAX;
        while self.is_delivering(job, closed).await? {
            if Instant::now() >= until {
                return Err(Error::Unknown(format!(
                    "the channel {} is still delivering its last records: repeat the call",
                    job.name
                )));
            }
            sleep(CHECK_PAUSE).await;
        }
        Ok(())
    }
}
