//! The second half of a start, once the ports are open: founding or joining the cluster, log, metadata group, shard
//! groups, router, API, in this order.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tristream_api::services::kinesis::Api;
use tristream_base::clock::steps;
use tristream_base::disk::{Disk, Reserve};
use tristream_base::identity::Folder;
use tristream_base::memory::Budgets;
use tristream_base::metrics::Metrics;
use tristream_base::quotas::Calls;
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::Trust;
use tristream_base::witness::Witness;
use tristream_base::world::World;
use tristream_control::archive;
use tristream_control::durability;
use tristream_control::founding::{Arrival, SelfPortrait};
use tristream_control::moves;
use tristream_control::replicas;
use tristream_control::reshard;
use tristream_control::retention;
use tristream_control::securing::Keeper;
use tristream_control::upgrade;
use tristream_log::Log;
use tristream_log::ages::Ages;
use tristream_proto::domain::{GroupId, NodeId, TokenKey};
use tristream_raft::{self as raft, Groups, Inbound, Seed};
use tristream_router::access::Guard;
use tristream_router::consumer_groups::ConsumerGroups;
use tristream_router::router::{Keys, MoveMetrics, Router, ShardMetrics};
use tristream_state::metadata;
use tristream_state::shard::Shards;

use super::entry::log_dir;
use super::readiness;
use crate::config::Config;
use crate::rpc;

/// How often the first founder campaigns in the new metadata group, in addition to the elections that Raft starts
/// by itself.
const FIRST_CAMPAIGNS_MAX: u32 = 10;
const FIRST_CAMPAIGN_PAUSE: Duration = Duration::from_millis(250);

/// The directory for the rows of the lease tables, which are rebuilt at each start.
const ROWS_DIR: &str = "tables";
/// The main file of the metadata tables of older programs.
const TABLES_FILE: &str = "db";

/// Everything that the start needs.
pub(super) struct Boot {
    pub(super) config: Config,
    pub(super) world: World,
    pub(super) archive: Option<tristream_archive::Archive>,
    pub(super) folder: Arc<Folder>,
    pub(super) portrait: SelfPortrait,
    pub(super) arrival: Arrival,
    pub(super) tasks: Tasks,
    pub(super) metrics: Arc<Metrics>,
    pub(super) budgets: Budgets,
    pub(super) trust: Trust,
    pub(super) keeper: Arc<Keeper>,
    pub(super) guard: Arc<Guard>,
    pub(super) rpc: rpc::Slots,
    pub(super) recovery: rpc::RecoveryService,
    pub(super) api: watch::Sender<Option<Arc<Api>>>,
    pub(super) ready: watch::Sender<Result<(), String>>,
    pub(super) floors: Arc<OnceLock<Floors>>,
    pub(super) core_only: bool,
}

/// What a shutdown closes, in this order.
pub(super) struct Floors {
    pub(super) groups: Groups,
    pub(super) log: Log,
    pub(super) witness: Witness,
    /// This node and its view of the metadata, for a [`super::Window`].
    pub(super) view: OnceLock<(NodeId, watch::Receiver<Arc<metadata::View>>)>,
}

impl Floors {
    pub(super) async fn shutdown(&self) {
        self.groups.close_all().await;
        tracing::debug!("groups are closed");
        if let Err(error) = self.log.close().await {
            tracing::error!(%error, "the log did not close cleanly");
        }
    }
}

/// Removes the metadata tables that programs up to 0.2.0 kept in `state`. They hold nothing that the log does not, and
/// an older program that finds none rebuilds them from the log. `db` goes last: it shows that the folder held tables.
fn remove_old_tables(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    let dir = data_dir.join("state");
    let names = match disk.list(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    if !names.iter().any(|name| name == TABLES_FILE) {
        return Ok(());
    }
    let others = names.iter().map(String::as_str).filter(|name| *name != TABLES_FILE);
    others.chain([TABLES_FILE]).try_for_each(|name| disk.remove(&dir.join(name)))
}

impl Boot {
    /// Starts the floors one after the other, then watches readiness until the node stops.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let is_new = self.portrait.identity().founding.is_none();
        // Only programs that keep ages write a watermark. Beside one, missing ages were lost, and timestamps must not
        // replace them: the clocks may have been wrong. Opening the log creates the watermark, so this comes first.
        let files = self.world.disk.list(&self.config.data_dir);
        let is_older = files.is_ok_and(|all| !all.iter().any(|it| it == super::entry::WATERMARK));
        let (peers, log) = self.enter().await?;
        let members = peers.roster().now();
        let in_log = log.groups();
        let groups = Groups::new(
            &raft::Config {
                knows_pulses: self.config.cluster_version_max >= metadata::cluster_version::PULSES,
                heartbeat: Duration::from_millis(self.config.raft.heartbeat_ms),
                election_timeout_min: Duration::from_millis(
                    self.config.raft.election_timeout_ms_min,
                ),
                election_timeout_max: Duration::from_millis(
                    self.config.raft.election_timeout_ms_max,
                ),
                renewal: None,
            },
            log.clone(),
            &peers,
            &*self.world.entropy,
            self.tasks.clone(),
            self.metrics.clone(),
        )?;
        self.watch_free_space(&groups);
        let fresh = log.group(GroupId::META).state().last.is_none();
        // From here on a shutdown closes the groups and the log.
        let (witness, view) = (self.portrait.witness().clone(), OnceLock::new());
        let _ = self.floors.set(Floors { groups: groups.clone(), log, witness, view });
        // Before any group opens: a peer may need an entry of this log to repair its own before its group can open.
        let inbound = Inbound::new(groups.clone(), members.cluster.clone());
        self.rpc.inbound.send_replace(Some(inbound));
        if let Err(error) = remove_old_tables(&*self.world.disk, &self.config.data_dir) {
            tracing::warn!(%error, "cannot remove the unused metadata tables of an older version");
        }
        let newest = self.config.cluster_version_max;
        let founding = self.portrait.identity().founding;
        let founders = founding.iter().filter(|it| !it.is_restored).flat_map(|it| &it.founders);
        let founders: Vec<NodeId> = founders.map(|founder| founder.node).collect();
        let seed = match members.is_successor(members.me) {
            true => Seed::Incoming,
            false => Seed::Founders(&founders),
        };
        let metadata = metadata::Handle::open_from(&groups, seed, newest).await?;
        if let Some(stored) = &metadata.view().shared {
            stored.check_member(&self.config.shared()).map_err(anyhow::Error::msg)?;
        }
        if let Some(floors) = self.floors.get() {
            let _ = floors.view.set((members.me, metadata.watch()));
        }
        if fresh && founders.first() == Some(&members.me) {
            self.elect_first_leader(&groups);
        }
        let kms = self.config.kms_endpoint.as_ref();
        let kms = kms.map(|url| tristream_base::kms::client(url, &self.config.region, &self.world));
        let entropy = self.world.entropy.clone();
        let keys = Keys::new(metadata.watch(), self.trust.clone(), entropy, kms.transpose()?);
        let shards = Shards::new(
            groups.clone(),
            members.me,
            self.world.clock.clone(),
            self.tasks.clone(),
            self.metrics.clone(),
            &self.config.quotas,
            Duration::from_secs(self.config.on_demand_window_seconds),
            &self.budgets,
            keys.clone(),
        )
        .with_archive(self.archive.clone());
        let placement = replicas::start(
            replicas::Parts {
                me: members.me,
                metadata: metadata.clone(),
                shards: shards.clone(),
                groups: groups.clone(),
                logged: in_log.clone(),
                confirm: self.confirm(),
                rebalance_after: Duration::from_millis(self.config.raft.rebalance_after_ms),
            },
            &self.tasks,
        );
        let (disk, rows_dir) = (self.world.disk.clone(), self.config.data_dir.join(ROWS_DIR));
        let tables = replicas::Tables {
            metadata: metadata.clone(),
            groups: groups.clone(),
            open_store: Arc::new(move || disk.open_rows(&rows_dir)),
            clock: self.world.clock.clone(),
            metrics: self.metrics.clone(),
            confirm: self.confirm(),
            tasks: self.tasks.clone(),
        };
        let (ages, without_ages) = self.ages(if is_older { in_log } else { vec![] }).await;
        let router = Router::new(
            metadata.clone(),
            shards,
            tables.start(),
            groups.clone(),
            peers,
            self.world.clock.clone(),
            ages,
            self.world.entropy.clone(),
            self.config.quotas.limits_changes(),
            keys,
            self.tasks.clone(),
        );
        let (room, metrics) = (groups.room().clone(), self.metrics.clone());
        archive::start(
            router.clone(),
            metadata.clone(),
            room,
            metrics,
            &*self.world.entropy,
            &self.tasks,
        )?;
        let (set, metrics) = (self.config.durability, self.metrics.clone());
        durability::start(set, router.clone(), groups.clone(), metrics, &self.tasks);
        self.secure(&router).await?;
        self.rpc.router.send_replace(Some(router.clone()));
        let home = (self.config.account.clone(), self.config.region.clone());
        let consumer_groups =
            ConsumerGroups::start(router.clone(), self.world.entropy.clone(), home, &self.tasks);
        self.rpc.groups.send_replace(Some(consumer_groups));
        router.start_queues(&self.metrics, &self.tasks);
        self.metrics.register_collector(ShardMetrics::of(&router));
        self.metrics.register_collector(MoveMetrics::of(&router));
        moves::start(
            moves::Parts {
                router: router.clone(),
                metadata: metadata.clone(),
                groups: groups.clone(),
                failpoints: self.world.failpoints.clone(),
                repair_after: Some(self.config.placement.repair_after_seconds)
                    .filter(|seconds| *seconds > 0)
                    .map(Duration::from_secs),
                balances: self.config.placement.balance,
            },
            &self.tasks,
        );
        let retention_day = self.config.retention_override_seconds.map(Duration::from_secs);
        reshard::start(
            reshard::Parts {
                metadata: metadata.clone(),
                router: router.clone(),
                groups: groups.clone(),
                clock: self.world.clock.clone(),
                failpoints: self.world.failpoints.clone(),
                metrics: self.metrics.clone(),
                retention_day,
                on_demand_window: Duration::from_secs(self.config.on_demand_window_seconds),
            },
            &self.tasks,
        );
        if !self.core_only {
            self.start_lag(router.clone(), retention_day);
        }
        steps::watch(self.world.clock.clone(), self.metrics.clone(), &self.tasks);
        self.tasks.spawn(Kind::Helper, router.clone().keep_encrypted());
        retention::start(
            retention::Parts {
                router: router.clone(),
                metadata: metadata.clone(),
                metrics: self.metrics.clone(),
                day: retention_day,
                without_ages,
            },
            &self.tasks,
        );
        let api = Api {
            token_key: TokenKey::derived_from(&router.members().cluster),
            streams: Arc::new(router.clone()),
            clock: self.world.clock.clone(),
            entropy: self.world.entropy.clone(),
            account: self.config.account.clone(),
            region: self.config.region.clone(),
            is_home: true,
            iterator_life: Duration::from_secs(self.config.iterator_seconds),
            put_deadline: Duration::from_millis(self.config.put_deadline_ms),
            deduplicate: self.config.deduplicate,
            aws_quirks: self.config.aws_quirks,
            calls: Arc::new(Calls::new(self.config.quotas.figures())),
            consumer_bytes_per_second: (self.config.quotas.figures())
                .map(|figures| figures.consumer_bytes_per_second),
        };
        self.serve(api, is_new, &router, &metadata);
        let groups_open = placement.groups_open;
        readiness::Watcher { groups, metadata, groups_open, router }
            .run(&self.ready, &self.tasks)
            .await;
        Ok(())
    }

    /// Opens the API, with the cluster's account and region in place of the node's. `is_new` tells whether the node has
    /// entered its cluster at this start.
    fn serve(&self, api: Api, is_new: bool, router: &Router, metadata: &metadata::Handle) {
        let (slot, members) = (self.api.clone(), router.members());
        let adopt = move |shared: &metadata::SharedSettings| {
            let (account, region) = (shared.account.clone(), shared.region.clone());
            slot.send_replace(Some(Arc::new(Api { account, region, ..api.clone() })));
        };
        let has_joined = is_new && members.is_successor(members.me);
        let founding = self.portrait.identity().founding.filter(|_| is_new && !has_joined);
        let is_restored = founding.is_some_and(|it| it.is_restored);
        upgrade::Agreement::new(
            self.config.shared(),
            has_joined,
            is_restored,
            self.metrics.clone(),
        )
        .start(router.clone(), metadata.clone(), adopt, &self.tasks);
    }

    fn start_lag(&self, router: Router, day: Option<Duration>) {
        use tristream_router::consumer_groups::lag::{Lag, Parts};
        let (clock, entropy) = (self.world.clock.clone(), self.world.entropy.clone());
        let home = (self.config.account.clone(), self.config.region.clone());
        let Some(groups) = self.rpc.groups.borrow().clone() else { return };
        let jobs = tristream_router::consumer_groups::jobs::Jobs::new(groups);
        let parts = Parts { router, jobs, clock, entropy, home, day };
        self.rpc.lag.send_replace(Some(Lag::start(parts, &self.metrics, &self.tasks)));
    }

    /// Placement starts before the router, which it needs for this.
    fn confirm(&self) -> replicas::Confirm {
        let routers = self.rpc.router.subscribe();
        Arc::new(move || {
            let router = routers.borrow().clone();
            Box::pin(async move { router?.confirmed_view().await.ok() })
        })
    }

    fn watch_free_space(&self, groups: &Groups) {
        let log = &self.config.log;
        let reserve = Reserve { configured: log.reserve_bytes, segment_bytes: log.segment_bytes };
        let (disk, metrics) = (self.world.disk.clone(), self.metrics.clone());
        groups.room().watch(disk, log_dir(&self.config), reserve, &self.tasks, metrics);
    }

    /// The ages of entries, and the groups of the log that an older program has filled without any.
    async fn ages(&self, logged: Vec<GroupId>) -> (Ages, Vec<GroupId>) {
        let ages = Ages::open(self.world.disk.clone(), &self.config.data_dir).await;
        if !ages.begins_anew() {
            return (ages, vec![]);
        }
        // Written before any group opens, so that the next start does not take this program for an older one.
        match ages.begin().await {
            Ok(()) => (ages, logged),
            Err(error) => {
                tracing::warn!(%error, "cannot save the ages of records: they will be kept longer");
                (ages, vec![])
            }
        }
    }

    /// The first founder campaigns in the new metadata group until the group has a leader. It repeats this because
    /// the other nodes may not have opened the group yet. If the first founder is away, another node campaigns
    /// after its election timeout.
    fn elect_first_leader(&self, groups: &Groups) {
        let groups = groups.clone();
        self.tasks.spawn(Kind::Boot, async move {
            for _ in 0..FIRST_CAMPAIGNS_MAX {
                let Some(status) = groups.status(GroupId::META) else { return };
                if status.leader.is_some() || status.last_index > Some(0) {
                    return;
                }
                groups.campaign(GroupId::META);
                tokio::time::sleep(FIRST_CAMPAIGN_PAUSE).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_base::disk::{Open, SimulatedDisk};

    #[test]
    fn tables_of_an_older_program_are_removed_and_other_folders_stay() {
        let (disk, data) = (SimulatedDisk::new(), Path::new("data"));
        let remove = || remove_old_tables(&disk, data).map_err(|error| error.to_string());
        assert_eq!(remove(), Ok(()), "there is no such folder");
        let dir = data.join("state");
        disk.create_dir_all(&dir).expect("made");
        for (names, left) in [
            (&["notes", "zone"][..], &["notes", "zone"][..]),
            (&["conf", "db", "snap.0000000000000A"], &[]),
        ] {
            for name in names {
                disk.open(&dir.join(name), Open::New).expect("made");
            }
            assert_eq!(remove(), Ok(()));
            assert_eq!(disk.list(&dir).expect("a folder"), left);
            left.iter().for_each(|name| disk.remove(&dir.join(name)).expect("removed"));
        }
    }
}
