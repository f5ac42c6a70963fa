//! Jobs: the deliveries, channels and mappings of all accounts. Each is an item in the tables, and
//! a native group that workers join.
//!
//! The table belongs to an account that no caller can have. Invariant: the node runs no command and
//! contacts no destination. Must not know the APIs through which jobs are defined.
//!
//! Some rules concern all jobs together, such as their limits. A job is therefore stored in one
//! transaction with the next revision of the table, on the condition that no other job was stored
//! since those rules were checked.

mod channels;
mod closing;
mod paused;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};
use tristream_base::members::Members;
use tristream_boxed::boxed;
use tristream_jobs::catalog::{Catalog, Name};
use tristream_jobs::{Invalid, Job, Plan};
use tristream_proto::domain::{Incarnation, ReadFrom, Timestamp};
use tristream_proto::wire::{JobError, JobReport, JobStatus};
use tristream_router::{Error, Router};
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_tables::Call;

pub use self::channels::channel_status;
pub use self::paused::in_rows;
use self::workers::Workers;
use super::items::{self, Key, number, text};
use super::{ConsumerGroups, store};
use crate::stream_admin::StreamAdmin;
use crate::tables::Tables;
use crate::tables::job_table::{SCOPE, TABLE, call, get, list};
pub use paused::resume;

/// The key of the item that counts the writes of jobs.
const REVISION: &str = "revision";
/// How long a write is retried while it conflicts with others.
const WRITE_TIME: Duration = Duration::from_secs(10);
/// The most channels, deliveries and mappings of a cluster.
pub const JOBS_MAX: usize = 1_000;
const JOB_BYTES_MAX: usize = 64 << 10;
const JOBS_BYTES_MAX: usize = 4 << 20;
/// How long to wait for a worker to list an unknown name. A worker reads its file, and reports,
/// once a second.
const CATALOG_WAIT: Duration = Duration::from_millis(2_500);
const CATALOG_PAUSE: Duration = Duration::from_millis(100);

/// The jobs and their workers, as one node knows them.
pub struct Jobs {
    groups: ConsumerGroups,
    workers: Mutex<Workers>,
    /// Keeps the writes of one node from competing with each other.
    writing: tokio::sync::Mutex<()>,
}

impl Jobs {
    /// Creates the registry, with no known workers.
    pub fn new(groups: ConsumerGroups) -> Arc<Jobs> {
        Arc::new(Jobs { groups, workers: Mutex::default(), writing: Default::default() })
    }

    /// The groups in which jobs keep their checkpoints.
    pub fn groups(&self) -> &ConsumerGroups {
        &self.groups
    }

    /// The tables, which hold the jobs.
    pub fn tables(&self) -> &Tables {
        &self.groups.inner.tables
    }

    /// Changes the streams of jobs.
    pub fn admin(&self) -> &StreamAdmin {
        &self.groups.inner.admin
    }

    /// This node's view of the streams, which may be outdated.
    pub fn view(&self) -> Arc<View> {
        self.router().view()
    }

    /// A view of the streams that a quorum has confirmed.
    pub async fn confirmed_view(&self) -> Result<Arc<View>, Error> {
        self.router().confirmed_view().await
    }

    /// The nodes, at which workers can ask for jobs.
    pub fn members(&self) -> Arc<Members> {
        self.router().members()
    }

    fn router(&self) -> &Router {
        &self.groups.inner.router
    }

    /// All jobs, by ARN. One that this version cannot read is left out.
    #[boxed]
    pub async fn list(&self) -> Result<Vec<Job>, Error> {
        let mut jobs = list(self.tables()).await?;
        jobs.sort_by(|one, other| one.arn.cmp(&other.arn));
        self.workers.lock().keep_only(&jobs);
        Ok(jobs)
    }

    /// The job that has this ARN.
    #[boxed]
    pub async fn get(&self, arn: &str) -> Result<Option<Job>, Error> {
        get(self.tables(), arn).await
    }

    /// Stores a job in place of `old`. Returns `false` if another call has interfered.
    #[boxed]
    pub async fn put(&self, job: &Job, old: Option<&Job>) -> Result<bool, Error> {
        let until = Instant::now() + WRITE_TIME;
        let Ok(_alone) = timeout_at(until, self.writing.lock()).await else { return Ok(false) };
        let mut revision = self.revision().await?;
        while !self.put_at(job, old, revision).await? {
            let tried = std::mem::replace(&mut revision, self.revision().await?);
            if tried == revision || Instant::now() >= until {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn revision(&self) -> Result<u64, Error> {
        let get = json!({"Key": {"arn": text(REVISION)}, "ConsistentRead": true});
        let found = store::run(self.tables(), call("GetItem", get)).await?.unwrap_or_default();
        Ok(found["Item"]["writes"]["N"].as_str().and_then(|it| it.parse().ok()).unwrap_or(0))
    }

    async fn put_at(&self, job: &Job, old: Option<&Job>, revision: u64) -> Result<bool, Error> {
        // A new job must not inherit the members or the checkpoints of a group that has its name.
        // The group is read before the jobs, so that one of a job that is created concurrently is
        // not mistaken for such a leftover.
        let leftover = match self.key(job) {
            Some(key) if old.is_none() => key.delete(&store::load(self.tables(), &key).await?),
            _ => Vec::new(),
        };

        let stored = |job| serde_json::to_string(job).unwrap_or_default();
        let all = self.list().await?;
        let new = stored(job);
        let others = all.iter().filter(|other| other.arn != job.arn).map(|it| stored(it).len());
        let (count, bytes) = others.fold((1, new.len()), |(count, sum), it| (count + 1, sum + it));
        if count > JOBS_MAX || bytes > JOBS_BYTES_MAX || new.len() > JOB_BYTES_MAX {
            return Err(Error::ChangeLimit(format!(
                "A cluster has at most {JOBS_MAX} channels, deliveries and mappings, whose definitions have \
                 at most 64 KiB each, and 4 MiB together."
            )));
        }

        if all.is_empty() {
            let table = json!({
                "AttributeDefinitions": [{"AttributeName": "arn", "AttributeType": "S"}],
                "KeySchema": [{"AttributeName": "arn", "KeyType": "HASH"}],
                "BillingMode": "PAY_PER_REQUEST",
            });
            store::run(self.tables(), call("CreateTable", table)).await?;
        }

        let same_stream = || all.iter().filter(|it| it.stream == job.stream);
        if old.is_none() && same_stream().any(|it| is_same_mapping(it, job)) {
            return Ok(false);
        }
        let mut calls =
            if same_stream().any(|it| it.group() == job.group()) { vec![] } else { leftover };

        let item = json!({"arn": text(&job.arn), "writer": text(&job.call), "job": text(new)});
        let put = json!({"Item": item, "ConditionExpression": "attribute_not_exists(arn)"});
        let mut actions = match old {
            None => channels::creation(job, put),
            Some(old) => vec![("Put", if_written_by(old, put))],
        };
        actions.push((
            "Put",
            json!({
                "Item": {"arn": text(REVISION), "writes": number(revision + 1)},
                "ConditionExpression": "attribute_not_exists(arn) OR writes = :writes",
                "ExpressionAttributeValues": {":writes": number(revision)},
            }),
        ));

        calls.push(transaction(actions));
        store::write(self.tables(), calls).await
    }

    /// Completes the creation of a channel or a DirectPut delivery. If its stream was deleted or
    /// changed meanwhile, this deletes the job again and fails. Repeating it is safe.
    #[boxed]
    pub async fn confirm(&self, job: &Job) -> Result<(), Error> {
        if job.incarnation().is_none() && !job.is_direct_put() {
            return Ok(());
        }
        let is_kept = async {
            let view = self.confirmed_view().await?;
            let stream = view.streams.get(&job.stream);
            let is_own =
                |it: &&Arc<Stream>| job.incarnation().is_none_or(|own| own == it.incarnation);
            if let Some(stream) = stream.filter(is_own) {
                match self.admin().note_job(stream, WRITE_TIME).await {
                    Err(Error::StreamNotFound(_) | Error::NotActive(_)) => {}
                    noted => return noted.map(|()| true),
                }
            }
            // If another call has changed or deleted the job by now, its creation has taken effect.
            Ok(!self.delete_with(job, if_written_by(job, own_key(job))).await?)
        };
        let name = &job.name;
        let stream = job.stream.plain();
        match is_kept.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::Unavailable(format!(
                "another call has just deleted or changed the stream {stream}, so {name} was not created: try again"
            ))),
            Err(error) => Err(Error::Unknown(format!(
                "{name} may have been created, but its stream could not be confirmed ({error}): repeat the call"
            ))),
        }
    }

    /// Creates the group of a new job, at `start` or else at the newest records. If this fails, a
    /// worker creates it.
    #[boxed]
    pub async fn begin(&self, job: &Job, start: Option<Timestamp>) {
        let start = start.map_or(ReadFrom::Latest, ReadFrom::Time);
        if let Some(key) = self.key(job)
            && let Err(error) = self.groups.ensure(&key, start).await
        {
            tracing::debug!(%error, job = job.arn, "cannot create the group of a job");
        }
    }

    /// Deletes a job, and then its checkpoints.
    #[boxed]
    pub async fn delete(&self, job: &Job) -> Result<(), Error> {
        self.delete_with(job, own_key(job)).await.map(drop)
    }

    /// Returns `false` if the condition of `own`, which deletes the job's item, does not hold.
    async fn delete_with(&self, job: &Job, own: Value) -> Result<bool, Error> {
        let group = match self.key(job) {
            Some(key) => key.delete(&store::load(self.tables(), &key).await?),
            None => Vec::new(),
        };
        let is_deleted =
            store::write(self.tables(), vec![transaction(channels::deletion(job, own))]).await?;
        if is_deleted {
            store::write(self.tables(), group).await?;
        }
        Ok(is_deleted)
    }

    /// Notes a worker's report. Returns `false` if there are too many workers.
    pub fn hear(&self, worker: String, catalog: Catalog, reports: Vec<JobReport>) -> bool {
        self.workers.lock().hear(worker, catalog, reports, Instant::now())
    }

    /// Refuses names unless one worker has listed all of them.
    #[boxed]
    pub async fn check_names(&self, names: &[Name]) -> Result<(), Invalid> {
        let until = Instant::now() + CATALOG_WAIT;
        loop {
            let checked = self.workers.lock().check(names, Instant::now());
            if checked.is_ok() || Instant::now() >= until {
                return checked;
            }
            sleep(CATALOG_PAUSE).await;
        }
    }

    /// How a job is doing.
    pub fn status(&self, job: &Job) -> JobStatus {
        let mut status = self.workers.lock().status(job, Instant::now());
        if self.is_paused(job) {
            status.state = "paused".to_owned();
        }
        if let Some(message) = self.missing_stream(job) {
            let error = JobError {
                time_ms: self.router().now().0,
                code: "Stream.NotFound".to_owned(),
                message,
            };
            status.report.get_or_insert_default().last_error = Some(error);
            status.state = "failing".to_owned();
        }
        status
    }

    /// What to say if the job's stream has been deleted, which its workers may not have noticed.
    pub fn missing_stream(&self, job: &Job) -> Option<String> {
        let lives = self.view().stream(&job.stream).is_some_and(|it| {
            it.status != StreamStatus::Deleting
                && job.incarnation().is_none_or(|own| own == it.incarnation)
        });
        (!lives).then(|| format!("stream not found: {} has been deleted", job.stream))
    }

    /// Whether a job gave up on some of the records that it processed last.
    pub fn has_given_up(&self, job: &Job) -> bool {
        self.workers.lock().given_up.contains(&job.arn)
    }

    fn key(&self, job: &Job) -> Option<Key> {
        let view = self.view();
        let (account, region) = &self.groups.inner.home;
        let stream = view.streams.get(&job.stream)?;
        let incarnation = job.incarnation().unwrap_or(stream.incarnation);
        Key::new(&stream.name, incarnation, &job.group(), view.home_or(account, region)).ok()
    }
}

impl ConsumerGroups {
    /// Whether a job keeps its checkpoints in this group of the stream that has this incarnation.
    #[boxed]
    pub async fn has_job(&self, incarnation: Incarnation, group: &str) -> Result<bool, Error> {
        let view = self.inner.router.confirmed_view().await?;
        let reads =
            |job: &Job| view.stream(&job.stream).is_some_and(|it| it.incarnation == incarnation);
        Ok(list(&self.inner.tables).await?.iter().any(|job| job.group() == group && reads(job)))
    }
}

/// One transaction of actions such as `Put`.
fn transaction(actions: Vec<(&str, Value)>) -> Call {
    let item = |(action, mut body): (&str, Value)| {
        body["TableName"] = TABLE.into();
        json!({action: body})
    };
    let all = Value::from_iter(actions.into_iter().map(item));
    items::call(SCOPE, SCOPE, "TransactWriteItems", &json!({"TransactItems": all}))
}

fn own_key(job: &Job) -> Value {
    json!({"Key": {"arn": text(&job.arn)}})
}

/// The action, on the condition that the stored job is still this one.
fn if_written_by(job: &Job, mut action: Value) -> Value {
    action["ConditionExpression"] = "writer = :writer".into();
    action["ExpressionAttributeValues"] = json!({":writer": text(&job.call)});
    action
}

/// Whether both are mappings of the same source to the same function.
fn is_same_mapping(one: &Job, other: &Job) -> bool {
    let (Ok(Plan::Mapping(one)), Ok(Plan::Mapping(other))) = (one.plan(), other.plan()) else {
        return false;
    };
    (one.source, one.function) == (other.source, other.function)
}
