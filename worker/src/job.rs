//! Starts one job: checks it against the settings, and joins its group with its role.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tristream_cli::endpoints::connect;
use tristream_client::domain::StreamName;
use tristream_client::{Access, Client, Error, GroupOptions, Options, Start};
use tristream_jobs::mapping::{Mapping, OnFailure};
use tristream_jobs::{Job, Plan};

use crate::firehose::{ChannelWork, Firehose};
use crate::mapping::{self, Handler, Sink, Source};
use crate::progress::{Progress, Trouble};
use crate::runner::{self, Work};
use crate::settings::Settings;

/// The batches of all shards of a job, and those that it reads ahead, have about twice this size.
const BATCHES_BYTES_MAX: usize = 256 << 20;
/// What a record counts as at least, because it takes that much memory.
const RECORD_BYTES_MIN: usize = 64;
const GROWTH_PERIOD: Duration = Duration::from_secs(60);

/// All that the run of a job depends on. A change restarts the job.
#[derive(Clone)]
pub(crate) struct Order {
    pub(crate) job: Job,
    /// Why its role may not run it. Empty if it may.
    pub(crate) denial: String,
    pub(crate) is_enforced: bool,
    pub(crate) setup: Arc<Setup>,
}

/// What the files of a worker say.
pub(crate) struct Setup {
    pub(crate) settings: Settings,
    pub(crate) endpoints: Vec<String>,
    pub(crate) access: Option<Access>,
    /// A client with the worker's own key.
    pub(crate) client: Client,
}

impl Order {
    pub(crate) fn is_like(&self, other: &Order) -> bool {
        let key =
            |it: &Order| (it.job.created, it.job.version, it.denial.is_empty(), it.is_enforced);
        key(self) == key(other) && Arc::ptr_eq(&self.setup, &other.setup)
    }

    /// Runs the job until it is stopped.
    pub(crate) async fn run(
        &self,
        progress: &Progress,
        stop: &CancellationToken,
    ) -> Result<(), Trouble> {
        let job = &self.job;
        let settings = &self.setup.settings;
        let unsupported = |why| Trouble::new("Worker.Unsupported", why);
        let plan = job.plan().map_err(unsupported)?;
        if !plan.is_enabled() {
            stop.cancelled().await;
            return Ok(());
        }

        settings
            .catalog
            .check(&plan.names())
            .map_err(|why| Trouble::new("Worker.NotListed", why))?;
        if !self.denial.is_empty() {
            return Err(Trouble::new("Role.AccessDenied", &self.denial));
        }

        let role = plan.roles(&settings.catalog).map(|(reader, _)| reader.to_owned());
        let client = self.client(role.as_deref()).map_err(of_cluster)?;
        let stream = self.own(job.stream.clone());
        let mut options = GroupOptions::default();
        options.start = Start::Timestamp(job.start().unwrap_or(job.created));
        options.clock = Some(tristream_cli::when::now);
        options.member_name = format!("worker-{}", std::process::id());

        let unlisted = || Trouble::new("Worker.NotListed", "a name is not listed");
        let work: Arc<dyn Work> = match plan {
            Plan::Mapping(mapping) => {
                Arc::new(self.handler(mapping, role, &client, &mut options).ok_or_else(unlisted)?)
            }
            Plan::Delivery(mut delivery) => {
                options.batch_bytes_max = delivery.buffer_bytes;
                options.batch_window =
                    if job.closed.is_some() { Duration::ZERO } else { delivery.buffer_time };
                options.batch_records_max = usize::MAX;
                if let Some(channel) = delivery.channel.take() {
                    Arc::new(ChannelWork::new(job, *delivery, channel, settings)?)
                } else {
                    let mut firehose =
                        Firehose::new(job, *delivery, settings).ok_or_else(unlisted)?;
                    firehose.prepare(settings).await?;
                    Arc::new(firehose)
                }
            }
        };

        // A channel must not read a later stream of the same name, not even one that appears while
        // it joins.
        let describe = || async {
            let found = Box::pin(client.describe_stream(&stream)).await?;
            match job.incarnation() {
                Some(own) if own != found.incarnation => {
                    Err(Error::StreamNotFound(job.stream.to_string()))
                }
                _ => Ok(found),
            }
        };

        let join = async {
            let shards = describe().await?.map.open().count().max(1);
            options.batch_bytes_max =
                options.batch_bytes_max.min((BATCHES_BYTES_MAX / shards).max(1 << 20));
            let records_max = options.batch_bytes_max / RECORD_BYTES_MIN;
            options.batch_records_max = options.batch_records_max.min(records_max);
            let member = client.group_with(&stream, &job.group(), options).await?;
            describe().await.map(|_| (member, shards))
        };
        let Some(member) = stop.run_until_cancelled(Box::pin(join)).await else { return Ok(()) };
        let (member, shards) = member.map_err(of_cluster)?;
        progress.set_failing(false);

        // The size of the batches depends on the number of shards, so the job starts over when that
        // has doubled.
        let has_grown = async {
            while !describe().await.is_ok_and(|it| it.map.open().count() >= 2 * shards) {
                tokio::time::sleep(GROWTH_PERIOD).await;
            }
        };
        let stop = async { _ = stop.run_until_cancelled(has_grown).await };
        runner::run(member, work, progress, Box::pin(stop)).await.map_err(of_cluster)
    }

    fn handler(
        &self,
        mapping: Mapping,
        role: Option<String>,
        client: &Client,
        options: &mut GroupOptions,
    ) -> Option<Handler> {
        let job = &self.job;
        let settings = &self.setup.settings;
        let factor = mapping.lanes;
        options.batch_records_max = mapping.batch_size * factor;
        options.batch_window = mapping.window;
        options.batch_bytes_max = mapping::BATCH_BYTES_MAX * factor;
        let sink = match mapping.on_failure {
            None => None,
            Some(OnFailure::Queue(arn)) => Some(Sink::Queue(settings.queues.get(&arn)?.clone())),
            Some(OnFailure::Bucket(name)) => Some(Sink::Bucket(settings.bucket(&name)?)),
            Some(OnFailure::Stream(arn)) => {
                let name = arn.split('/').nth(1)?.parse().ok()?;
                Some(Sink::Stream(client.clone(), self.own(name)))
            }
        };
        let role = role.as_ref().unwrap_or(&mapping.function);
        let source = Source {
            mapping: job.name.clone(),
            stream_arn: mapping.source.clone(),
            region: job.region().to_owned(),
            role_arn: job.arn_of("iam", &format!("role/{role}")),
            function_arn: job.arn_of("lambda", &format!("function:{}", mapping.function)),
        };
        let function = settings.functions.get(&mapping.function)?.clone();
        let lanes = (factor, mapping.batch_size);
        let client = client.clone();
        Some(Handler { client, function, source, rules: mapping.rules, sink, lanes })
    }

    /// A bare name would also find the stream of another account, once the job's own is deleted.
    fn own(&self, stream: StreamName) -> StreamName {
        stream.within(self.job.account(), self.job.region()).unwrap_or(stream)
    }

    fn client(&self, role: Option<&str>) -> Result<Client, Error> {
        let Setup { endpoints, access, client, .. } = &*self.setup;
        match access.clone().zip(role).filter(|_| self.is_enforced) {
            Some((access, role)) => {
                connect(endpoints, Options::default(), Some(access.with_role(role)?))
            }
            None => Ok(client.clone()),
        }
    }
}

fn of_cluster(error: Error) -> Trouble {
    let code = match &error {
        Error::StreamNotFound(_) => "Stream.NotFound",
        error if error.is_denied() => "Role.AccessDenied",
        _ => "Cluster.Unavailable",
    };
    Trouble::new(code, error)
}
