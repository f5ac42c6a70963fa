//! `tristream worker`: reports to the nodes once a second, and runs the jobs that they list.
//!
//! Every worker runs every job that its settings allow, and the jobs' groups divide the shards.
//! Invariant: a job that has ended is restarted only after a new list, so a deleted job does not
//! create its group again.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tristream_boxed::boxed;
use tristream_cli::endpoints::{Endpoints, connect, explain};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{aws_keys, screen, secrets, text_file};
use tristream_client::wire::{WorkRequest, WorkResponse};
use tristream_client::{Access, Options};
use tristream_jobs::Job;

use crate::job::{Order, Setup};
use crate::progress::Progress;
use crate::settings::Settings;

const PERIOD: Duration = Duration::from_secs(1);

const HELP: &str = "\
Deliveries and mappings are created through the Firehose and Lambda APIs of any node. They may name
only the buckets, functions, URLs and databases in the worker's file, which it reads again when it
changes. Workers share the shards of each job, and take over from each other. `tristream up` runs one.

Example:
  tristream worker --config worker.toml";

/// Arguments of `tristream worker`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// The file that lists what jobs may name.
    #[arg(
        long,
        env = "TRISTREAM_WORKER_CONFIG",
        value_name = "FILE",
        default_value = "worker.toml"
    )]
    config: PathBuf,
    /// The `bucket_root` of a file that has none. With it, a missing file counts as an empty one.
    #[arg(long, env = "TRISTREAM_BUCKET_ROOT", value_name = "DIR")]
    bucket_root: Option<PathBuf>,
    /// A copy of the directory `worker` in the secrets directory of a secured cluster. While it is
    /// empty, --ca and --secrets apply.
    #[arg(long, env = "TRISTREAM_WORKER_KEY_DIR", value_name = "DIR")]
    key_dir: Option<PathBuf>,
    /// Stop when standard input closes.
    #[arg(long, hide = true)]
    until_input_closes: bool,
    /// Evaluate a jq query for the worker that has started this process.
    #[arg(long, hide = true)]
    evaluate_query: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// The texts of the settings, and of the key with its authority.
type Files = (String, Option<(String, String)>);

struct Supervisor {
    args: Args,
    files: Files,
    setup: Arc<Setup>,
    /// By ARN.
    jobs: BTreeMap<String, Running>,
    tasks: JoinSet<()>,
}

struct Running {
    order: Order,
    progress: Progress,
    stop: CancellationToken,
    task: AbortHandle,
}

/// Runs a worker until it is stopped.
#[boxed]
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.evaluate_query {
        return crate::query::serve().map(|()| ExitCode::SUCCESS);
    }
    screen::log::start();
    let mut signals = StopSignals::listen()?;
    let files = args.read()?;
    let setup = args.set_up(&files)?;
    let watches_input = args.until_input_closes;
    let mut supervisor =
        Supervisor { args, files, setup, jobs: BTreeMap::new(), tasks: JoinSet::new() };
    let mut input = tokio::io::stdin();
    let mut nowhere = tokio::io::sink();
    tokio::select! {
        () = Box::pin(supervisor.supervise()) => {}
        () = signals.next() => {}
        _ = tokio::io::copy(&mut input, &mut nowhere), if watches_input => {}
    }
    supervisor.jobs.values().for_each(|running| running.stop.cancel());
    while supervisor.tasks.join_next().await.is_some() {}
    Ok(ExitCode::SUCCESS)
}

impl Args {
    fn read(&self) -> anyhow::Result<Files> {
        let dir = self.key_dir.as_ref().filter(|dir| dir.join(secrets::CREDENTIALS).exists());
        let read = |dir: &PathBuf, name| text_file::read(&dir.join(name));
        let key = dir.map(|dir| {
            anyhow::Ok((read(dir, secrets::CREDENTIALS)?, read(dir, secrets::AUTHORITY)?))
        });

        let is_omitted = self.bucket_root.is_some() && !self.config.try_exists()?;
        let settings = if is_omitted { String::new() } else { text_file::read(&self.config)? };
        Ok((settings, key.transpose()?))
    }

    fn set_up(&self, (settings, key): &Files) -> anyhow::Result<Arc<Setup>> {
        let settings = Settings::parse(settings, &self.config);
        let settings = settings.with_context(|| format!("cannot use {}", self.config.display()))?;
        let settings = match &self.bucket_root {
            Some(root) => settings.or_bucket_root(std::path::absolute(root)?),
            None => settings,
        };
        let access = match key {
            Some((key, authority)) => {
                let key = aws_keys::parse(key, "default").context("--key-dir has no access key")?;
                Some(Access::new(authority, key)?)
            }
            None => self.endpoints.access()?,
        };
        let endpoints = self.endpoints.endpoints.clone();
        let client = connect(&endpoints, Options::default(), access.clone())?;
        Ok(Arc::new(Setup { settings, endpoints, access, client }))
    }
}

impl Supervisor {
    async fn supervise(&mut self) {
        let worker = format!("worker-{}-{:016x}", std::process::id(), rand::random::<u64>());
        let mut file_trouble = None;
        let mut cluster_trouble = Some(String::new());
        loop {
            if let Some(error) = news(&mut file_trouble, self.reload().err()) {
                tracing::warn!("{error}; the previous settings stay in force");
            }
            let request = WorkRequest {
                worker: worker.clone(),
                catalog: serde_json::to_string(&self.setup.settings.catalog).unwrap_or_default(),
                reports: self.jobs.values().map(|running| running.progress.report()).collect(),
                wants_jobs: true,
            };
            let response = self.setup.client.work(&request).await;
            let error = response.map(|response| self.follow(response)).err();
            if error.is_none() && cluster_trouble.is_some() {
                tracing::info!(worker, jobs = self.jobs.len(), "connected to the cluster");
            }
            let error = error.map(|error| explain(error, &self.args.endpoints));
            if let Some(error) = news(&mut cluster_trouble, error) {
                tracing::warn!("{error}; retrying");
            }
            sleep(PERIOD).await;
        }
    }

    fn reload(&mut self) -> anyhow::Result<()> {
        let files = self.args.read()?;
        if files != self.files {
            self.setup = self.args.set_up(&files)?;
            self.files = files;
            tracing::info!("the settings or the key have changed");
        }
        Ok(())
    }

    /// Stops the jobs that are deleted or have changed, and starts those that do not run.
    fn follow(&mut self, WorkResponse { jobs, is_enforced, .. }: WorkResponse) {
        while self.tasks.try_join_next().is_some() {}
        let mut before = std::mem::take(&mut self.jobs);
        for listed in jobs {
            // A node of a newer version may list a kind of job that this worker does not know.
            let Ok(job) = serde_json::from_str::<Job>(&listed.job) else { continue };
            let order =
                Order { job, denial: listed.denial, is_enforced, setup: self.setup.clone() };
            let arn = order.job.arn.clone();
            let running = match before.remove(&arn) {
                Some(running) if !running.task.is_finished() => {
                    if !running.order.is_like(&order) {
                        running.stop.cancel();
                    }
                    running
                }
                Some(ended) if ended.order.job.created == order.job.created => {
                    self.start(order, ended.progress)
                }
                _ => self.start(order, Progress::new(&arn)),
            };
            self.jobs.insert(arn, running);
        }
        before.values().for_each(|deleted| deleted.stop.cancel());
    }

    fn start(&mut self, order: Order, progress: Progress) -> Running {
        let stop = CancellationToken::new();
        let own = (order.clone(), progress.clone(), stop.clone());
        let task = self.tasks.spawn(async move {
            let (order, progress, stop) = own;
            if let Err(trouble) = Box::pin(order.run(&progress, &stop)).await {
                progress.note(&trouble);
                progress.set_failing(true);
                stop.run_until_cancelled(sleep(2 * PERIOD)).await;
            }
        });
        Running { order, progress, stop, task }
    }
}

/// The error, unless it is the same as the last one.
fn news(last: &mut Option<String>, error: Option<anyhow::Error>) -> Option<String> {
    let error = error.map(|error| format!("{error:#}"));
    let is_new = std::mem::replace(last, error.clone()) != error;
    if is_new { error } else { None }
}
