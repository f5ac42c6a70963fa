//! Runs the archive: leaders of shards upload, and the leader of the metadata writes restore points
//! and deletes.
//!
//! Invariant: each kind of work has a task of its own, and no put or local read waits for any of
//! them.

mod metrics;
mod uploads;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_archive::sweep::Swept;
use tristream_archive::{Archive, Error};
use tristream_base::disk::FreeSpace;
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::Timestamp;
use tristream_router::Router;
use tristream_state::metadata;

use crate::backups::Backups;

const TICK: Duration = Duration::from_millis(250);
/// How often all groups are listed again, which finds objects that arrived after their deletion.
const RELIST_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Starts the tasks. A node without an archive stops as soon as its cluster has one.
pub fn start(
    router: Router,
    backups: Backups,
    metadata: metadata::Handle,
    room: FreeSpace,
    metrics: Arc<Metrics>,
    entropy: &dyn Entropy,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let Some(archive) = router.archive().cloned() else {
        let refusal = |view: &metadata::View| {
            view.archive.as_ref().map(|state| format!(
            "the cluster keeps records in the archive {0}, which cannot be turned off: start this node with --archive {0}",
            state.url
        ))
        };
        refusal(&router.view()).map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))?;

        let mut views = router.watch_view();
        let failing = tasks.clone();
        tasks.spawn(Kind::Helper, async move {
            if let Some(why) =
                views.wait_for(|view| view.archive.is_some()).await.ok().and_then(|it| refusal(&it))
            {
                failing.failed(Kind::Boot, why);
            }
        });
        return Ok(());
    };

    let gauges = metrics::Gauges::default();
    metrics.register_collector(gauges.clone());
    let keeper = Arc::new(Keeper {
        router,
        backups,
        metadata,
        archive,
        room,
        metrics,
        gauges,
        tasks: tasks.clone(),
    });

    tasks.spawn(Kind::Helper, keeper.clone().check_setting(entropy.u64()));
    tasks.spawn_loop("archive uploads", keeper.clone(), Keeper::upload);
    tasks.spawn_loop("restore points", keeper.clone(), Keeper::write_points);
    tasks.spawn_loop("archive sweep", keeper.clone(), Keeper::sweep);
    tasks.spawn_loop("archive warnings", keeper.clone(), Keeper::warn);
    tasks.spawn_loop("archive checks", keeper.clone(), Keeper::find_offline);
    tasks.spawn_loop("archive metrics", keeper, Keeper::measure);
    Ok(())
}

struct Keeper {
    router: Router,
    backups: Backups,
    metadata: metadata::Handle,
    archive: Archive,
    room: FreeSpace,
    metrics: Arc<Metrics>,
    gauges: metrics::Gauges,
    tasks: Tasks,
}

impl Keeper {
    /// Stops the node if its archive setting is new and certainly wrong. An outage never prevents a
    /// node from starting.
    async fn check_setting(self: Arc<Self>, nonce: u64) {
        while !self.router.fresh_view().await.is_confirmed {
            sleep(TICK).await;
        }
        let url = &self.archive.settings().url;
        let state = self.router.view().archive.clone();
        let why = match state {
            None => match self.archive.probe(nonce).await {
                Err(error @ Error::Refused(_)) => error.to_string(),
                _ => return,
            },
            Some(state) => {
                let Err(error @ (Error::Missing(_) | Error::Refused(_))) =
                    self.archive.check_again(|| self.archive.check_location(&state)).await
                else {
                    return;
                };
                format!("{error}, and the cluster's records are in {}", state.url)
            }
        };
        self.tasks.failed(
            Kind::Boot,
            format!("--archive {url}: {why}. Correct the setting, and start the node again"),
        );
    }

    fn leads(&self) -> bool {
        self.metadata.watch_leader().borrow().ready_here
    }

    fn interval(&self) -> Duration {
        let open =
            self.router.view().streams.values().map(|stream| stream.map.open().count()).sum();
        self.archive.settings().interval_for(open)
    }

    /// Shows the failure of a kind of `work` in `status`, until that work succeeds.
    fn report(&self, work: &'static str, failure: Option<String>) {
        let warnings = self.metrics.warnings();
        let subject = format!("archive: {work}");
        let has_changed = self.gauges.set_failing(work, failure.is_some());
        let Some(why) = failure else { return warnings.clear(&subject) };
        let text = format!("cannot {work}, and will retry: {why}");
        if has_changed {
            tracing::warn!("{text}");
        }
        warnings.set(&subject, text);
    }

    async fn write_points(self: Arc<Self>) {
        const WORK: &str = "write a restore point";
        let mut has_written = false;
        let mut failures = 0;
        loop {
            self.tasks.tick(TICK).await;
            let elapsed = self.backups.since_last_point();
            if !self.leads() {
                self.report(WORK, None);
                continue;
            }
            let state = self.router.view().archive.clone().unwrap_or_default();
            let interval = self.interval();
            // Repeated restarts must not postpone a restore point indefinitely.
            let is_overdue =
                !has_written && self.router.now().since(Timestamp(state.newest_ms)) >= interval;
            if failures == 0 && elapsed < interval && !is_overdue {
                continue;
            }
            let failure = self.backups.write_restore_point(&self.archive, None).await.err();
            has_written |= failure.is_none();
            failures = if failure.is_some() { failures + 1 } else { 0 };
            // A start or a failover makes a few attempts fail.
            let lasting_failure = if failures > 2 { failure } else { None };
            self.report(WORK, lasting_failure.map(|error| format!("{error:#}")));
            sleep(self.archive.settings().patience().min(TICK * failures)).await;
        }
    }

    async fn sweep(self: Arc<Self>) {
        const WORK: &str = "delete from the archive";
        let mut swept = Swept::new();
        let mut listed = Instant::now();
        let mut done = None;
        loop {
            self.tasks.tick(TICK).await;
            let Some(state) = self.router.view().archive.clone().filter(|_| self.leads()) else {
                self.report(WORK, None);
                self.warn_of_unreleased(None);
                done = None;
                continue;
            };
            if listed.elapsed() > RELIST_PAUSE {
                swept = Swept::new();
                listed = Instant::now();
            }
            if done.as_ref() != Some(&state.newest) {
                let sweep = async {
                    self.warn_of_unreleased(self.archive.unreleased(&state).await?.last());
                    self.archive.sweep(&state, &mut swept).await
                };
                let failure = sweep.await.err();
                done = failure.is_none().then(|| state.newest.clone());
                self.report(WORK, failure.map(|error| error.to_string()));
                if done.is_none() {
                    sleep(self.archive.settings().patience()).await;
                }
            }
        }
    }
}
