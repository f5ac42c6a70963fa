//! The second half of a start, once the ports are open. In this order, the node founds or joins the
//! cluster, and starts the log, the metadata group, the shard groups, the router, the background
//! controllers and the API.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tristream_api::services::kinesis::Api;
use tristream_base::clock::steps;
use tristream_base::disk::{Disk, Reserve};
use tristream_base::identity::LockedDirectory;
use tristream_base::members::Members;
use tristream_base::memory::Budgets;
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::quotas::Calls;
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::Trust;
use tristream_base::witness::Witness;
use tristream_base::world::World;
use tristream_control::durability;
use tristream_control::founding::{Arrival, ProbeResponder};
use tristream_control::moves;
use tristream_control::replicas;
use tristream_control::reshard;
use tristream_control::retention;
use tristream_log::Log;
use tristream_log::ages::Ages;
use tristream_operations::Handles;
use tristream_operations::archive;
use tristream_operations::securing::Keeper;
use tristream_operations::upgrade;
use tristream_proto::domain::{GroupId, NodeId, TokenKey};
use tristream_raft::{self as raft, Groups, Inbound, Seed};
use tristream_router::{self as router, Reads, Router};
use tristream_services::access::Guard;
use tristream_services::consumer_groups::ConsumerGroups;
use tristream_services::stream_admin::{Keys, StreamAdmin};
use tristream_services::table_group;
use tristream_services::tables::Tables;
use tristream_state::metadata;
use tristream_state::shard::Shards;

use super::entry::{WATERMARK, log_dir};
use super::{lost_files, readiness};
use crate::config::Config;
use crate::rpc;

/// How often the first founder campaigns in the new metadata group, in addition to the elections
/// that the replicas start in turn.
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
    pub(super) directory: Arc<LockedDirectory>,
    pub(super) probe_responder: ProbeResponder,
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
    pub(super) layers: Arc<OnceLock<Layers>>,
    pub(super) core_only: bool,
    pub(super) storage_keys: Option<tristream_security::StorageKeys>,
    pub(super) founding_refusal: Option<String>,
}

/// The lower layers of a running node. A shutdown closes the groups first, and then the log.
pub(super) struct Layers {
    pub(super) groups: Groups,
    pub(super) log: Log,
    pub(super) witness: Witness,
    /// This node and its view of the metadata, for a [`super::Window`].
    pub(super) view: OnceLock<(NodeId, watch::Receiver<Arc<metadata::View>>)>,
}

impl Layers {
    pub(super) async fn shutdown(&self) {
        self.groups.close_all().await;
        tracing::debug!("groups are closed");
        if let Err(error) = self.log.close().await {
            tracing::error!(%error, "the log did not close cleanly");
        }
    }
}

/// Removes the metadata tables that programs up to 0.2.0 kept in `state`. They hold nothing that
/// the log does not, and an older program that finds none rebuilds them from the log. `db` goes
/// last: it shows that the directory held tables.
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
    /// Runs the start in a task of its own. An error there makes the node fail.
    pub(super) fn spawn(self) {
        let tasks = self.tasks.clone();
        let probe_responder = self.probe_responder.clone();
        tasks.clone().spawn(Kind::Boot, async move {
            if let Err(error) = self.run().await {
                probe_responder.fail(&tasks, &error);
            }
        });
    }

    /// Starts the layers from the bottom up, then watches readiness until the node stops.
    async fn run(self) -> anyhow::Result<()> {
        let is_new = self.probe_responder.identity().founding.is_none();
        // Opening the log creates the watermark, so this check must come first.
        let predates_ages = self.predates_ages();

        // Found or join the cluster, and open the log.
        let (peers, log) = self.enter().await?;
        let members = peers.roster().now();
        let groups_in_log = log.groups();
        let data_dir = self.config.data_dir.clone();
        lost_files::watch(self.world.disk.clone(), data_dir, log.clone(), &self.tasks);

        // Start Raft and the metadata group.
        let groups = self.start_raft(&log, &peers).await?;
        let is_metadata_empty = log.group(GroupId::META).state().last.is_none();
        self.close_at_shutdown(&groups, log.clone());
        self.serve_raft_messages(&groups, &members);
        let metadata = self.open_metadata(&groups, &members, is_metadata_empty).await?;

        // Start the shard groups that the metadata places on this node.
        let keys = self.keys(&metadata)?;
        let shards = self.shards(&groups, members.me, keys.clone());
        let placement =
            self.start_placement(members.me, &metadata, &shards, &groups, groups_in_log.clone());

        // Start the lease tables, the router, and the handles above it.
        let tables = self.tables(&metadata, &groups);
        let filled_without_ages = if predates_ages { groups_in_log } else { vec![] };
        let (ages, without_ages) = self.ages(filled_without_ages).await;
        let replica_of_tables = tables.start();
        let router = self.router(&metadata, shards, &groups, peers, ages);
        let handles = self.handles(router.clone(), log, replica_of_tables, keys);
        handles.monitoring.start_traffic(self.world.clock.clone(), &self.tasks);
        self.start_archive(&handles, &metadata, &groups)?;
        self.start_durability(&router, &groups);

        // The guard must know the permissions before the node serves its first client.
        self.secure(&handles).await?;
        self.serve_native_clients(&handles);
        self.start_controllers(&handles, &metadata, &groups, without_ages);
        self.serve_aws_clients(is_new, &handles, &metadata);

        let groups_open = placement.groups_open;
        let watcher = readiness::Watcher { groups, metadata, groups_open, router };
        watcher.run(&self.ready, &self.tasks).await;
        Ok(())
    }

    /// Whether the data directory was never used by a release that keeps the ages of entries.
    ///
    /// Only those releases write a watermark. If there is one, missing ages were lost, and
    /// timestamps must not replace them, because the clocks may have been wrong.
    fn predates_ages(&self) -> bool {
        let names = self.world.disk.list(&self.config.data_dir);
        names.is_ok_and(|names| !names.iter().any(|name| name == WATERMARK))
    }

    /// Starts the Raft layer, with no group open yet.
    async fn start_raft(&self, log: &Log, peers: &Peers) -> anyhow::Result<Groups> {
        let timing = &self.config.raft;
        let config = raft::Config {
            heartbeat: Duration::from_millis(timing.heartbeat_ms),
            election_timeout_min: Duration::from_millis(timing.election_timeout_ms_min),
            election_timeout_max: Duration::from_millis(timing.election_timeout_ms_max),
        };
        let groups = Groups::new(
            &config,
            log.clone(),
            peers,
            &*self.world.entropy,
            self.tasks.clone(),
            self.metrics.clone(),
        )?;

        self.watch_free_space(&groups).await;
        Ok(groups)
    }

    /// From this call on, a shutdown closes the groups and the log.
    fn close_at_shutdown(&self, groups: &Groups, log: Log) {
        let witness = self.probe_responder.witness().clone();
        let layers = Layers { groups: groups.clone(), log, witness, view: OnceLock::new() };
        let _ = self.layers.set(layers);
    }

    /// Lets the peer port pass messages to Raft. This must happen before any group opens, because a
    /// peer may need an entry of this log to repair its own before its group can open.
    fn serve_raft_messages(&self, groups: &Groups, members: &Members) {
        let inbound = Inbound::new(groups.clone(), members.cluster.clone());
        self.rpc.inbound.send_replace(Some(inbound));
    }

    /// Opens the metadata group. `is_empty` tells whether this node's log has no entry of it.
    async fn open_metadata(
        &self,
        groups: &Groups,
        members: &Members,
        is_empty: bool,
    ) -> anyhow::Result<metadata::Handle> {
        if let Err(error) = remove_old_tables(&*self.world.disk, &self.config.data_dir) {
            tracing::warn!(%error, "cannot remove the unused metadata tables of an older version");
        }

        let founders = self.founders();
        let seed = if members.is_successor(members.me) {
            Seed::Incoming
        } else {
            Seed::Founders(&founders)
        };
        let newest_version = self.config.cluster_version_max;
        let metadata = metadata::Handle::open_from(groups, seed, newest_version).await?;

        if let Some(stored) = &metadata.view().shared {
            stored.check_member(&self.config.shared()).map_err(anyhow::Error::msg)?;
        }
        if let Some(layers) = self.layers.get() {
            let _ = layers.view.set((members.me, metadata.watch()));
        }

        let is_first_founder = founders.first() == Some(&members.me);
        if is_empty && is_first_founder {
            self.elect_first_leader(groups);
        }
        Ok(metadata)
    }

    /// The nodes that founded the cluster. The list is empty if the cluster was restored.
    fn founders(&self) -> Vec<NodeId> {
        match self.probe_responder.identity().founding {
            Some(founding) if !founding.is_restored => {
                founding.founders.iter().map(|founder| founder.node).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The keys that encrypt records.
    fn keys(&self, metadata: &metadata::Handle) -> anyhow::Result<Arc<Keys>> {
        let kms = match &self.config.kms_endpoint {
            Some(url) => Some(tristream_base::kms::client(url, &self.config.region, &self.world)?),
            None => None,
        };
        let storage_keys = self.storage_keys.clone();
        let entropy = self.world.entropy.clone();
        Ok(Keys::new(metadata.watch(), self.trust.clone(), storage_keys, entropy, kms))
    }

    /// The registry of this node's shards, with no shard open yet.
    fn shards(&self, groups: &Groups, me: NodeId, keys: Arc<Keys>) -> Shards {
        let shards = Shards::new(
            groups.clone(),
            me,
            self.world.clock.clone(),
            self.tasks.clone(),
            self.metrics.clone(),
            &self.config.quotas,
            Duration::from_secs(self.config.on_demand_window_seconds),
            &self.budgets,
            keys,
        );
        shards.with_archive(self.archive.clone())
    }

    /// Starts the controller that opens and closes this node's shard groups.
    fn start_placement(
        &self,
        me: NodeId,
        metadata: &metadata::Handle,
        shards: &Shards,
        groups: &Groups,
        groups_in_log: Vec<GroupId>,
    ) -> replicas::Handle {
        let parts = replicas::Parts {
            me,
            metadata: metadata.clone(),
            shards: shards.clone(),
            groups: groups.clone(),
            logged: groups_in_log,
            confirm: self.confirm(),
            rebalance_after: Duration::from_millis(self.config.raft.rebalance_after_ms),
        };
        replicas::start(parts, &self.tasks)
    }

    /// The controller of this node's replica of the lease tables, not started yet.
    fn tables(&self, metadata: &metadata::Handle, groups: &Groups) -> table_group::Keeper {
        let disk = self.world.disk.clone();
        let rows_dir = self.config.data_dir.join(ROWS_DIR);
        table_group::Keeper {
            metadata: metadata.clone(),
            groups: groups.clone(),
            open_store: Arc::new(move || disk.open_rows(&rows_dir)),
            clock: self.world.clock.clone(),
            metrics: self.metrics.clone(),
            confirm: self.confirm(),
            tasks: self.tasks.clone(),
        }
    }

    fn router(
        &self,
        metadata: &metadata::Handle,
        shards: Shards,
        groups: &Groups,
        peers: Peers,
        ages: Ages,
    ) -> Router {
        let parts = router::Parts {
            metadata: metadata.clone(),
            shards,
            groups: groups.clone(),
            peers,
            clock: self.world.clock.clone(),
            ages,
            entropy: self.world.entropy.clone(),
        };
        Router::new(parts, &self.tasks)
    }

    fn handles(
        &self,
        router: Router,
        log: Log,
        replica_of_tables: watch::Receiver<Option<table_group::Handle>>,
        keys: Arc<Keys>,
    ) -> Arc<Handles> {
        let reads = Reads::new(router.clone(), log, &self.tasks);
        let tables = Tables::new(router.clone(), replica_of_tables);
        let is_limited = self.config.quotas.limits_changes();
        let admin = StreamAdmin::new(reads.clone(), tables.clone(), keys, is_limited);
        Handles::new(router, reads, tables, admin)
    }

    fn start_archive(
        &self,
        handles: &Handles,
        metadata: &metadata::Handle,
        groups: &Groups,
    ) -> anyhow::Result<()> {
        archive::start(
            handles.router.clone(),
            handles.backups.clone(),
            metadata.clone(),
            groups.room().clone(),
            self.metrics.clone(),
            &*self.world.entropy,
            &self.tasks,
        )?;
        Ok(())
    }

    fn start_durability(&self, router: &Router, groups: &Groups) {
        let level = self.config.durability;
        durability::start(level, router.clone(), groups.clone(), self.metrics.clone(), &self.tasks);
    }

    /// Gives the handles to the peer port, and starts the consumer groups and the queues.
    fn serve_native_clients(&self, handles: &Arc<Handles>) {
        self.rpc.handles.send_replace(Some(handles.clone()));

        let Handles { reads, tables, admin, .. } = Handles::clone(handles);
        let home = (self.config.account.clone(), self.config.region.clone());
        let consumer_groups = ConsumerGroups::start(reads, tables, admin, home, &self.tasks);
        self.rpc.groups.send_replace(Some(consumer_groups));

        handles.queues.start(&self.metrics, &self.tasks);
        handles.monitoring.export_metrics(&self.metrics);
    }

    /// Starts the background work: moves, reshards, consumer lag, the detection of clock steps,
    /// encryption and retention. `without_ages` is the second result of [`Boot::ages`].
    fn start_controllers(
        &self,
        handles: &Handles,
        metadata: &metadata::Handle,
        groups: &Groups,
        without_ages: Vec<GroupId>,
    ) {
        let Handles { router, reads, .. } = handles;
        let repair_after = match self.config.placement.repair_after_seconds {
            0 => None,
            seconds => Some(Duration::from_secs(seconds)),
        };
        let moves = moves::Parts {
            router: router.clone(),
            moves: handles.moves.clone(),
            reads: reads.clone(),
            metadata: metadata.clone(),
            groups: groups.clone(),
            failpoints: self.world.failpoints.clone(),
            repair_after,
            balances: self.config.placement.balance,
        };
        moves::start(moves, &self.tasks);

        let retention_day = self.config.retention_override_seconds.map(Duration::from_secs);
        let reshard = reshard::Parts {
            metadata: metadata.clone(),
            router: router.clone(),
            reads: reads.clone(),
            groups: groups.clone(),
            clock: self.world.clock.clone(),
            failpoints: self.world.failpoints.clone(),
            metrics: self.metrics.clone(),
            retention_day,
            on_demand_window: Duration::from_secs(self.config.on_demand_window_seconds),
        };
        reshard::start(reshard, &self.tasks);

        if !self.core_only {
            self.start_lag(handles, retention_day);
        }
        steps::watch(self.world.clock.clone(), self.metrics.clone(), &self.tasks);
        self.tasks.spawn_loop("encryption", handles.admin.clone(), StreamAdmin::keep_encrypted);

        let retention = retention::Parts {
            router: router.clone(),
            reads: reads.clone(),
            metadata: metadata.clone(),
            metrics: self.metrics.clone(),
            day: retention_day,
            without_ages,
        };
        retention::start(retention, &self.tasks);
    }

    /// Opens the API, with the cluster's account and region in place of the node's. `is_new` tells
    /// whether the node has entered its cluster at this start.
    fn serve_aws_clients(&self, is_new: bool, handles: &Arc<Handles>, metadata: &metadata::Handle) {
        let api = self.kinesis_api(handles);
        let slot = self.api.clone();
        let adopt = move |shared: &metadata::SharedSettings| {
            let account = shared.account.clone();
            let region = shared.region.clone();
            slot.send_replace(Some(Arc::new(Api { account, region, ..api.clone() })));
        };

        let members = handles.router.members();
        let has_joined = is_new && members.is_successor(members.me);
        let has_founded = is_new && !has_joined;
        let founding = self.probe_responder.identity().founding;
        let is_restored = has_founded && founding.is_some_and(|founding| founding.is_restored);

        let agreement = upgrade::Agreement::new(
            self.config.shared(),
            has_joined,
            is_restored,
            self.metrics.clone(),
        );
        agreement.start(handles.clone(), metadata.clone(), adopt, &self.tasks);
    }

    /// The Kinesis API according to this node's settings.
    fn kinesis_api(&self, handles: &Arc<Handles>) -> Api {
        let quotas = &self.config.quotas;
        Api {
            token_key: TokenKey::derived_from(&handles.router.members().cluster),
            streams: handles.clone(),
            tables: Arc::new(handles.tables.clone()),
            queues: Arc::new(handles.queues.clone()),
            cloud_watch: handles.monitoring.clone(),
            clock: self.world.clock.clone(),
            entropy: self.world.entropy.clone(),
            account: self.config.account.clone(),
            region: self.config.region.clone(),
            is_home: true,
            iterator_life: Duration::from_secs(self.config.iterator_seconds),
            put_deadline: Duration::from_millis(self.config.put_deadline_ms),
            deduplicate: self.config.deduplicate,
            aws_quirks: self.config.aws_quirks,
            calls: Arc::new(Calls::new(quotas.figures())),
            consumer_bytes_per_second: quotas
                .figures()
                .map(|figures| figures.consumer_bytes_per_second),
        }
    }

    /// Starts measuring how far consumers are behind.
    fn start_lag(&self, handles: &Handles, day: Option<Duration>) {
        use tristream_services::consumer_groups::lag::{Lag, Parts};

        let Some(groups) = self.rpc.groups.borrow().clone() else { return };
        let parts = Parts {
            router: handles.router.clone(),
            reads: handles.reads.clone(),
            tables: handles.tables.clone(),
            jobs: tristream_services::consumer_groups::jobs::Jobs::new(groups),
            clock: self.world.clock.clone(),
            entropy: self.world.entropy.clone(),
            home: (self.config.account.clone(), self.config.region.clone()),
            day,
        };
        self.rpc.lag.send_replace(Some(Lag::start(parts, &self.metrics, &self.tasks)));
    }

    /// A function that fetches a confirmed view. It looks up the router at each call, because
    /// placement starts before the router exists.
    fn confirm(&self) -> replicas::Confirm {
        let slot = self.rpc.handles.subscribe();
        Arc::new(move || {
            let router = slot.borrow().as_ref().map(|handles| handles.router.clone());
            Box::pin(async move { router?.confirmed_view().await.ok() })
        })
    }

    async fn watch_free_space(&self, groups: &Groups) {
        let log = &self.config.log;
        let reserve = Reserve { configured: log.reserve_bytes, segment_bytes: log.segment_bytes };
        let disk = self.world.disk.clone();
        let metrics = self.metrics.clone();
        groups.room().watch(disk, log_dir(&self.config), reserve, &self.tasks, metrics).await;
    }

    /// The ages of entries, and the groups of the log that an older program has filled without any.
    async fn ages(&self, logged: Vec<GroupId>) -> (Ages, Vec<GroupId>) {
        let ages = Ages::open(self.world.disk.clone(), &self.config.data_dir).await;
        if !ages.begins_anew() {
            return (ages, vec![]);
        }
        // Written before any group opens, so that the next start does not take this program for an
        // older one.
        match ages.begin().await {
            Ok(()) => (ages, logged),
            Err(error) => {
                tracing::warn!(%error, "cannot save the ages of records: they will be kept longer");
                (ages, vec![])
            }
        }
    }

    /// The first founder campaigns in the new metadata group until the group has a leader. It
    /// repeats this because the other nodes may not have opened the group yet. If the first founder
    /// is away, another node campaigns after its election timeout.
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
        let disk = SimulatedDisk::new();
        let data = Path::new("data");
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
            assert_eq!(disk.list(&dir).expect("a directory"), left);
            left.iter().for_each(|name| disk.remove(&dir.join(name)).expect("removed"));
        }
    }
}
