//! What workers have last reported to this node: the names that they allow, and the progress of
//! their jobs.
//!
//! Pure: time is an argument. Invariant: nothing here is stored, so idle workers cause no writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tristream_jobs::catalog::{Catalog, Name};
use tristream_jobs::{Invalid, Job};
use tristream_proto::wire::{JobReport, JobStatus};

use super::JOBS_MAX;

const WORKERS_MAX: usize = 256;
/// A worker that is silent for this long no longer counts.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Its counts are remembered for longer, so that they are not added again when it returns.
const MEMORY: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Workers {
    by_name: BTreeMap<String, Worker>,
    /// By ARN: the counts and the last error of all workers, also of those that are gone.
    totals: BTreeMap<String, JobReport>,
    /// The jobs that gave up on records in their last report of progress.
    pub(super) given_up: BTreeSet<String>,
}

struct Worker {
    heard: Instant,
    catalog: Catalog,
    reports: BTreeMap<String, JobReport>,
}

impl Workers {
    pub(super) fn hear(
        &mut self,
        name: String,
        catalog: Catalog,
        reports: Vec<JobReport>,
        now: Instant,
    ) -> bool {
        let before = self.by_name.remove(&name).map(|worker| worker.reports).unwrap_or_default();
        let kept = if self.by_name.len() < WORKERS_MAX { MEMORY } else { SILENCE_MAX };
        self.by_name.retain(|_, worker| now < worker.heard + kept);
        if self.by_name.len() >= WORKERS_MAX {
            return false;
        }

        let reports: BTreeMap<_, _> = reports.into_iter().map(|it| (it.arn.clone(), it)).collect();
        for (arn, new) in &reports {
            if self.totals.len() >= 2 * JOBS_MAX && !self.totals.contains_key(arn) {
                continue;
            }
            let total = self.totals.entry(arn.clone()).or_default();
            let old = before.get(arn).cloned().unwrap_or_default();
            let add = |total: &mut u64, new: u64, old: u64| {
                *total = total.saturating_add(new.saturating_sub(old));
            };
            add(&mut total.delivered, new.delivered, old.delivered);
            add(&mut total.set_aside, new.set_aside, old.set_aside);
            add(&mut total.filtered, new.filtered, old.filtered);
            add(&mut total.discarded, new.discarded, old.discarded);

            if new.set_aside > old.set_aside || new.discarded > old.discarded {
                self.given_up.insert(arn.clone());
            } else if new.delivered > old.delivered {
                self.given_up.remove(arn);
            }
            let time = |report: &JobReport| report.last_error.as_ref().map(|error| error.time_ms);
            if time(new) > time(total) {
                total.last_error.clone_from(&new.last_error);
            }
        }

        self.by_name.insert(name, Worker { heard: now, catalog, reports });
        true
    }

    /// Forgets the totals of deleted jobs. `jobs` are sorted.
    pub(super) fn keep_only(&mut self, jobs: &[Job]) {
        self.totals.retain(|arn, _| jobs.binary_search_by_key(&arn, |job| &job.arn).is_ok());
        self.given_up.retain(|arn| self.totals.contains_key(arn));
    }

    pub(super) fn check(&self, names: &[Name], now: Instant) -> Result<(), Invalid> {
        let checks = self.live(now).map(|worker| worker.catalog.check(names));
        checks.reduce(Result::or).unwrap_or_else(|| {
            Err(Invalid("No worker is running. Start one with `tristream worker`.".to_owned()))
        })
    }

    pub(super) fn status(&self, job: &Job, now: Instant) -> JobStatus {
        let reports: Vec<_> = self.live(now).filter_map(|it| it.reports.get(&job.arn)).collect();
        let blocking = reports.iter().filter_map(|report| report.blocking.as_ref());
        let blocking = blocking.min_by_key(|record| record.since_ms).cloned();
        let workers = reports.iter().filter(|report| !report.is_failing).count() as u32;
        let plan = job.plan().ok();
        let state = match &plan {
            Some(plan) if !plan.is_enabled() => "disabled",
            _ if blocking.is_some() => "blocked",
            _ if workers > 0 => "running",
            _ if reports.is_empty() => "no worker",
            _ => "failing",
        };
        let total = self.totals.get(&job.arn).cloned().unwrap_or_default();
        JobStatus {
            kind: job.kind_name().to_owned(),
            target: plan
                .and_then(|plan| Some(plan.names().first()?.to_string()))
                .unwrap_or_default(),
            state: state.to_owned(),
            workers,
            report: Some(JobReport { arn: job.arn.clone(), blocking, ..total }),
        }
    }

    fn live(&self, now: Instant) -> impl Iterator<Item = &Worker> {
        self.by_name.values().filter(move |worker| now < worker.heard + SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_outlast_their_worker_and_are_added_once() {
        let mut workers = Workers::default();
        let start = Instant::now();
        let mut hear = |name: &str, delivered, seconds| {
            let report = JobReport { arn: "a".to_owned(), delivered, ..JobReport::default() };
            let now = start + Duration::from_secs(seconds);
            assert!(workers.hear(name.to_owned(), Catalog::default(), vec![report], now));
            (workers.totals["a"].delivered, workers.live(now).count())
        };
        assert_eq!(hear("one", 5, 0), (5, 1));
        assert_eq!(hear("other", 2, 60), (7, 1));
        assert_eq!(hear("one", 6, 61), (8, 2));
    }
}
