//! The lag of consumer groups, and an operator's changes to them, for KCL applications and native
//! groups alike.
//!
//! Invariants: measuring writes only the notes of `gaps`, wakes no dormant shard, and reads one log
//! entry at a time until a deadline. Must not know how the results are shown.
//!
//! ```text
//!  tables --> find --> Group (progress) --> measure --> list, describe, overview, metrics
//!              |                  '--> plan --> change (seek, delete) --> tables
//!         kcl, items
//! ```

mod change;
pub mod clamp;
mod find;
mod gaps;
mod job_metrics;
mod kcl;
mod measure;
mod metrics;
mod plan;
mod progress;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tristream_base::clock::Clock;
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_jobs::Job;
use tristream_proto::wire::{GroupLag, GroupSelector};
use tristream_router::Reads;
use tristream_router::{Error, Router};

use super::jobs::Jobs;
use crate::tables::Tables;

pub use change::Destination;
use gaps::Sights;

/// The limit on concurrent requests, which applies separately to reads and to changes. Further
/// requests wait.
const REQUESTS_MAX: usize = 4;
/// How long a request reads shards. After that, their lag is reported as unknown.
const MEASURE_TIME: Duration = Duration::from_secs(2);
/// An overview has this many groups, and this many shards of each.
const OVERVIEW_ROWS_MAX: usize = 200;
/// An overview is reused for this time, or for ten times as long as it took.
const OVERVIEW_AGE_MIN: Duration = Duration::from_secs(2);
const OVERVIEW_TIME_MAX: Duration = Duration::from_secs(4);

/// The full name of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Table {
    account: String,
    region: String,
    name: String,
}

/// What [`Lag`] uses.
pub struct Parts {
    /// Tables, streams and shards.
    pub router: Router,
    /// Inspects the shards.
    pub reads: Reads,
    /// Holds the checkpoints.
    pub tables: Tables,
    /// The deliveries and mappings that groups may belong to.
    pub jobs: Arc<Jobs>,
    /// Gives the age of records.
    pub clock: Arc<dyn Clock>,
    /// Gives writes their ids.
    pub entropy: Arc<dyn Entropy>,
    /// The cluster's own account and region.
    pub home: (String, String),
    /// Replaces the 24 hours of a day of retention, in tests.
    pub day: Option<Duration>,
}

/// Measures and maintains the consumer groups of the cluster, from one node.
pub struct Lag {
    parts: Parts,
    arrivals: Mutex<measure::Arrivals>,
    reads: Semaphore,
    changes: Semaphore,
    overview: tokio::sync::Mutex<Option<Overview>>,
}

struct Overview {
    expires: Instant,
    group_count: usize,
    /// Each group, with its number of shards before the list was truncated.
    groups: Vec<(GroupLag, usize)>,
}

impl Lag {
    /// Begins to export the metrics.
    pub fn start(parts: Parts, metrics: &Metrics, tasks: &Tasks) -> Arc<Lag> {
        let lag = Arc::new(Lag {
            parts,
            arrivals: Mutex::default(),
            reads: Semaphore::new(REQUESTS_MAX),
            changes: Semaphore::new(REQUESTS_MAX),
            overview: tokio::sync::Mutex::default(),
        });
        let gauges = metrics::Gauges::default();
        metrics.register_collector(gauges.clone());
        let parts = (lag.clone(), gauges, tasks.clone());
        tasks.spawn_loop("consumer lag", parts, |(lag, gauges, tasks)| {
            metrics::run(lag, gauges, tasks)
        });
        lag
    }

    /// The deliveries and mappings.
    pub fn jobs(&self) -> &Arc<Jobs> {
        &self.parts.jobs
    }

    /// All groups, without their shards. With `only_jobs` it may leave out those that belong to no
    /// job.
    #[boxed]
    pub async fn list(&self, only_jobs: bool) -> Result<Vec<GroupLag>, Error> {
        let _turn = self.reads.acquire().await;
        // The first table may be newer than this node's view.
        self.parts.router.fresh_view().await;
        if only_jobs && self.jobs().list().await?.is_empty() {
            return Ok(Vec::new());
        }
        self.survey(MEASURE_TIME, None, without_shards).await
    }

    /// The selected groups with their shards. There is at least one.
    #[boxed]
    pub async fn describe(&self, selector: &GroupSelector) -> Result<Vec<GroupLag>, Error> {
        let _turn = self.reads.acquire().await;
        let groups = self.select(selector).await;
        let mut jobs = self.jobs().list().await?;
        let is_orphan = |job: &&Job| {
            self.name_of(job) == selector.name && self.jobs().missing_stream(job).is_some()
        };
        if let (Err(Error::Invalid(_)), Some(job)) = (&groups, jobs.iter().find(is_orphan)) {
            return Ok(vec![self.without_group(job)]);
        }
        let groups = groups?;
        let notes = gaps::load(&self.parts.tables).await?;
        let mut measured = Vec::new();
        let until = Instant::now() + MEASURE_TIME;
        for group in &groups {
            let lag = self.measure(group, &mut Sights::new(), until).await;
            measured.push(self.with_job(gaps::with_note(lag, group, &notes), &mut jobs));
        }
        Ok(measured)
    }

    /// For the console: the groups that lag most, and one of them with the shards that lag most.
    /// `selected` is its kind, name and stream, separated by spaces. All callers share one
    /// measurement.
    #[boxed]
    pub async fn overview(&self, selected: &str) -> Result<Value, Error> {
        let shown = async {
            let mut cached = self.overview.lock().await;
            let overview = match cached.take().filter(|it| Instant::now() < it.expires) {
                Some(overview) => overview,
                None => self.new_overview().await?,
            };
            Ok(cached.insert(overview).json(selected))
        };
        let late = |_| Err(Error::Unavailable("the lease tables do not respond".to_owned()));
        timeout(OVERVIEW_TIME_MAX, shown).await.unwrap_or_else(late)
    }

    async fn new_overview(&self) -> Result<Overview, Error> {
        let begun = Instant::now();
        let cut = |mut group: GroupLag| {
            let count = group.shards.len();
            group.shards.sort_by_key(|shard| Reverse((shard.lag_ms, shard.state != "finished")));
            group.shards.truncate(OVERVIEW_ROWS_MAX);
            group.shards.shrink_to_fit();
            group.shards.sort_by_key(|shard| shard.shard_index);
            (group, count)
        };
        let mut groups = self.survey(MEASURE_TIME / 2, None, cut).await?;
        let group_count = groups.len();
        // Jobs come first, because one that fails may have no lag.
        let rank = |group: &GroupLag| share(group) + f64::from(u8::from(group.job.is_some()));
        groups.sort_by(|(one, _), (other, _)| rank(other).total_cmp(&rank(one)));
        groups.truncate(OVERVIEW_ROWS_MAX);
        groups.sort_by_cached_key(|(group, _)| (group.name.clone(), group.stream.clone()));
        let expires = Instant::now() + OVERVIEW_AGE_MIN.max(begun.elapsed() * 10);
        Ok(Overview { expires, group_count, groups })
    }

    /// Measures all groups, reading shards for up to `time`, and keeps what `keep` makes of each.
    /// With the `memory` of its previous call, it also keeps the notes of gaps up to date.
    async fn survey<T>(
        &self,
        time: Duration,
        mut memory: Option<&mut BTreeMap<String, Sights>>,
        keep: fn(GroupLag) -> T,
    ) -> Result<Vec<T>, Error> {
        let tables = &self.parts.tables;
        // The notes are read first, so that the note of a new group is not taken for that of a
        // deleted one.
        let notes = gaps::load(tables).await?;
        let groups = self.find(&find::Filter::default()).await?;
        let mut jobs = self.jobs().list().await?;

        let mut measured = Vec::new();
        let until = Instant::now() + time;
        for group in &groups {
            let key = gaps::keys(group).next().unwrap_or_default();
            let mut seen = memory.as_ref().and_then(|it| it.get(&key)).cloned().unwrap_or_default();
            let lag = gaps::with_note(self.measure(group, &mut seen, until).await, group, &notes);
            if let Some(memory) = memory.as_mut()
                && group.stream().is_some()
            {
                let is_noted = match lag.expired_unread.parse() {
                    Ok(last) if notes.get(&key).is_none_or(|it| it.0 != last) => {
                        gaps::note(tables, &key, last, false).await
                    }
                    _ => true,
                };
                memory.extend(is_noted.then_some((key, seen)));
            }
            measured.push(keep(self.with_job(lag, &mut jobs)));
        }

        if let Some(memory) = memory {
            let keys: BTreeSet<String> = groups.iter().flat_map(gaps::keys).collect();
            memory.retain(|key, _| keys.contains(key));
            // The next survey tries again.
            let _ =
                gaps::forget(tables, notes.into_keys().filter(|it| !keys.contains(it)).collect())
                    .await;
        }

        measured.extend(jobs.iter().map(|job| keep(self.without_group(job))));
        Ok(measured)
    }

    /// A job that has no group, for example because its stream was deleted.
    fn without_group(&self, job: &Job) -> GroupLag {
        let name = self.name_of(job);
        let stream = job.stream.to_string();
        let kind = "native".to_owned();
        GroupLag { name, stream, kind, job: Some(self.jobs().status(job)), ..GroupLag::default() }
    }

    /// Adds the status of the group's job, and removes that job from `jobs`.
    fn with_job(&self, group: GroupLag, jobs: &mut Vec<Job>) -> GroupLag {
        let is_own =
            |job: &Job| job.stream.as_str() == group.stream && self.name_of(job) == group.name;
        let at = if group.kind == "native" { jobs.iter().position(is_own) } else { None };
        GroupLag { job: at.map(|at| self.jobs().status(&jobs.remove(at))), ..group }
    }

    fn name_of(&self, job: &Job) -> String {
        let scope = job.stream.scope().map(|(account, region)| format!("{account}/{region}/"));
        scope.unwrap_or_default() + &job.group()
    }

    fn home<'a>(&'a self, view: &'a tristream_state::metadata::View) -> (&'a str, &'a str) {
        view.home_or(&self.parts.home.0, &self.parts.home.1)
    }
}

impl Overview {
    fn json(&self, selected: &str) -> Value {
        let key = |group: &GroupLag| format!("{} {} {}", group.kind, group.name, group.stream);
        let chosen = self.groups.iter().find(|(group, _)| key(group) == selected);
        let (chosen, shard_count) = chosen.or(self.groups.first()).map(|(it, n)| (it, n)).unzip();
        let groups: Vec<_> = self.groups.iter().map(|(it, _)| without_shards(it.clone())).collect();
        json!({
            "group_count": self.group_count,
            "groups": groups,
            "selected": chosen,
            "shard_count": shard_count,
        })
    }
}

fn without_shards(group: GroupLag) -> GroupLag {
    GroupLag { shards: Vec::new(), ..group }
}

/// The lag as a share of the retention period.
fn share(group: &GroupLag) -> f64 {
    group.lag_ms.unwrap_or(0) as f64 / group.retention_ms.max(1) as f64
}
