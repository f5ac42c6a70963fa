//! Times a worker, or `consume`, from its start until it has committed a backlog of records.
//!
//! Invariant: a job has figures only if it has delivered every record, so one that sets its records
//! aside does not look fast.

mod definitions;
mod receiver;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use tokio::process::Child;
use tokio::time::{Instant, sleep};
use tristream_client::wire::GroupLag;
use tristream_client::{Client, Options};
use tristream_raw_http as raw_http;

use self::definitions::Call;
use self::receiver::Receiver;
use super::timing::{self, INPUT, PUT, Timing};
use super::{Load, SETUP_LIMIT, Task, go};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use crate::command;

/// After this time, no record waits for its job's buffer.
const BUFFER_TIME: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(20);
const HANDLED: &str = "handled.jsonl";
const LOG: &str = "log";

/// What gets the records.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Firehose, to a directory.
    Delivery,
    /// The same, into the 97 partitions of a jq query.
    Partitions,
    /// The same, converted to Parquet.
    Parquet,
    /// Firehose, to an HTTP endpoint.
    Endpoint,
    /// A channel, to a directory with zstd.
    Channel,
    /// A mapping, to a Go handler.
    Mapping,
    /// A mapping, to an Invoke URL.
    MappingToUrl,
    /// `tristream consume`, with the Go handler.
    Consume,
}

const fn load(name: &'static str, job: Job, size: u32) -> Load {
    Load::of_task(name, Task::Job(job), size, 4)
}

/// The loads that time a job.
pub const JOBS: [Load; 16] = [
    load("delivery-50k", Job::Delivery, 50_000),
    load("delivery-500k", Job::Delivery, 500_000),
    load("partitions-50k", Job::Partitions, 50_000),
    load("partitions-500k", Job::Partitions, 500_000),
    load("parquet-50k", Job::Parquet, 50_000),
    load("parquet-500k", Job::Parquet, 500_000),
    load("endpoint-50k", Job::Endpoint, 50_000),
    load("endpoint-500k", Job::Endpoint, 500_000),
    load("channel-50k", Job::Channel, 50_000),
    load("channel-500k", Job::Channel, 500_000),
    load("mapping-50k", Job::Mapping, 50_000),
    load("mapping-500k", Job::Mapping, 500_000),
    load("mapping-url-50k", Job::MappingToUrl, 50_000),
    load("mapping-url-500k", Job::MappingToUrl, 500_000),
    load("consume-50k", Job::Consume, 50_000),
    load("consume-500k", Job::Consume, 500_000),
];

/// One measurement.
struct Run<'a> {
    job: Job,
    cluster: &'a Cluster,
    client: Client,
    dir: &'a Path,
    handler: PathBuf,
    records: u32,
}

impl Job {
    /// The cluster must have no worker.
    pub(super) async fn measure(self, cluster: &Cluster, records: u32) -> anyhow::Result<Timing> {
        let dir = tempfile::tempdir()?;
        let run = Run {
            job: self,
            cluster,
            client: Client::connect(cluster.peers(), Options::default())?,
            dir: dir.path(),
            handler: self.build_handler().await?,
            records,
        };

        run.measure().await.with_context(|| {
            let log = std::fs::read_to_string(dir.path().join(LOG)).unwrap_or_default();
            format!("the job's log ends with `{}`", command::tail(&log, 10))
        })
    }

    async fn build_handler(self) -> anyhow::Result<PathBuf> {
        match self {
            Job::Mapping | Job::Consume => {
                Ok(go::build("cluster-tests/pipeline/go-handler", None).await?.join("handler"))
            }
            _ => Ok("false".into()),
        }
    }
}

impl Run<'_> {
    async fn measure(&self) -> anyhow::Result<Timing> {
        let receiver = Receiver::start().await?;
        self.define(&receiver.url()).await?;

        timing::write_input(self.dir, self.records)?;
        command::stdout(self.cluster.tristream(PUT).current_dir(self.dir), SETUP_LIMIT).await?;
        sleep(BUFFER_TIME).await;

        let begun = Instant::now();
        let mut process = self.spawn()?;
        while !self.has_caught_up().await? {
            ensure!(begun.elapsed() < SETUP_LIMIT, "the job has not caught up");
            ensure!(process.try_wait()?.is_none(), "its process has ended");
            sleep(LOOK_EVERY).await;
        }
        let took = begun.elapsed();
        let memory_mib = timing::peak_mib(process.id().context("its process has ended")?)?;

        admin::wait("every record to be delivered", PROCESS_LIMIT, async || {
            self.ensure_delivered().await.map(Some)
        })
        .await?;
        Ok(Timing { took, memory_mib })
    }

    /// Creates the stream and the job, and leaves no worker running.
    async fn define(&self, url: &str) -> anyhow::Result<()> {
        // A channel needs this mode. Such a stream begins with four shards.
        let mut create = self.cluster.tristream("stream create s --mode on-demand --wait");
        command::stdout(&mut create, SETUP_LIMIT).await?;

        let Some(creation) = definitions::creation(self.job, url) else { return Ok(()) };
        let settings = definitions::worker_settings(url, &self.handler, &self.dir.join(HANDLED));
        std::fs::write(self.dir.join("worker.toml"), toml::to_string(&settings)?)?;

        // The cluster refuses the job until the worker has announced what it allows.
        let mut worker = self.spawn()?;
        admin::wait("the job to be created", PROCESS_LIMIT, async || {
            self.send(&creation).await.map(Some)
        })
        .await?;
        Ok(worker.kill().await?)
    }

    async fn send(&self, call: &Call) -> anyhow::Result<()> {
        let mut headers = vec![("content-type", "application/x-amz-json-1.1")];
        headers.extend(call.target.map(|target| ("x-amz-target", target)));

        let address = self.cluster.kinesis(ZONES[0])?;
        let body = serde_json::to_vec(&call.body)?;
        let response =
            raw_http::send(&address, "POST", call.path, &headers, &body, PROCESS_LIMIT).await?;
        ensure!(response.status < 300, "{}", String::from_utf8_lossy(&response.body));
        Ok(())
    }

    fn spawn(&self) -> anyhow::Result<Child> {
        let mut command = if let Job::Consume = self.job {
            let mut consume = self.cluster.tristream("consume s --group g --from trim-horizon --");
            consume.arg(&self.handler).env("OUT", HANDLED);
            consume
        } else {
            self.cluster.tristream("worker --config worker.toml")
        };

        let log = File::create(self.dir.join(LOG))?;
        command.current_dir(self.dir).stdout(log.try_clone()?).stderr(log);
        Ok(command.kill_on_drop(true).spawn()?)
    }

    /// The only group of the cluster, once it exists.
    async fn group(&self) -> anyhow::Result<Option<GroupLag>> {
        Ok(self.client.group_lags().await?.pop())
    }

    async fn has_caught_up(&self) -> anyhow::Result<bool> {
        let Some(group) = self.group().await? else { return Ok(false) };
        Ok(group.lag_ms == Some(0) && group.unknown_shards == 0)
    }

    async fn ensure_delivered(&self) -> anyhow::Result<()> {
        if let Job::Consume = self.job {
            let handled = self.dir.join(HANDLED).metadata()?.len();
            let put = self.dir.join(INPUT).metadata()?.len();
            ensure!(handled == put, "the handler has written {handled} of {put} bytes");
            return Ok(());
        }

        let group = self.group().await?.context("the job has no group")?;
        let report = group.job.and_then(|job| job.report).context("the job has no report")?;
        ensure!(report.delivered == u64::from(self.records), "the job reports {report:?}");
        Ok(())
    }
}
