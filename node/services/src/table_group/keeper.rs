//! Opens the group of the lease tables once the view places it on this node, and again whenever it
//! has stopped. Also starts its first election, and purges its log.
//!
//! The group is never destroyed, but discarded here when it has moved away. It has no preferred
//! leader. Must not know what the tables hold.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tristream_base::clock::Clock;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_control::replicas::{Confirm, Restarts, discard, was_never_led};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire::WarningKind;
use tristream_raft::{Groups, Seed};
use tristream_state::metadata::{self, View};

use super::{Handle, OpenStore};

/// How often the open group is examined.
const TICK: Duration = Duration::from_secs(1);
/// How often the first founder campaigns. The other nodes may not have opened the group yet.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(100);
const PURGE_DEADLINE: Duration = Duration::from_secs(5);
/// The subject of its warnings.
const WARNING: &str = "lease tables";

/// Everything that the group needs.
pub struct Keeper {
    /// The metadata group, open.
    pub metadata: metadata::Handle,
    /// The groups of this node.
    pub groups: Groups,
    /// Opens the store for the rows.
    pub open_store: OpenStore,
    /// Provides the time for the timestamps of tables and the expiry of items.
    pub clock: Arc<dyn Clock>,
    /// Records the size of the rows.
    pub metrics: Arc<Metrics>,
    /// Confirms the view before the replica is discarded.
    pub confirm: Confirm,
    /// The node's tasks.
    pub tasks: Tasks,
}

/// How an empty log is initialized on `me`, or `None` if the group does not belong here.
fn seed(view: &View, me: NodeId) -> Option<Seed<'_>> {
    let metadata::Tables { founders, replicas } = view.tables.as_ref()?;
    if replicas.contains(&me) {
        return Some(Seed::Founders(if founders.contains(&me) { founders } else { &[] }));
    }
    view.holds(GroupId::TABLES, replicas, me).then_some(Seed::Incoming)
}

impl Keeper {
    /// Starts the loop. Returns this node's replica while it is open.
    pub fn start(self) -> watch::Receiver<Option<Handle>> {
        let (open, replica) = watch::channel(None);
        self.tasks.clone().spawn(Kind::Reconciler, self.run(open));
        replica
    }

    async fn run(self, open: watch::Sender<Option<Handle>>) {
        let Keeper { metadata, groups, open_store, clock, tasks, .. } = &self;
        let mut views = metadata.watch();
        let me = groups.me();
        let mut restarts = Restarts::default();

        loop {
            groups.warnings().clear(WARNING);
            let has_left =
                |view: &View| !view.layout.is_empty() && groups.log_bytes(GroupId::TABLES) > 0;
            let due = views.wait_for(|view| seed(view, me).is_some() || has_left(view)).await;
            let Ok(view) = due.map(|view| view.clone()) else { return };
            let Some(seed) = seed(&view, me) else {
                if discard(groups, GroupId::TABLES, &self.confirm).await.is_err() {
                    sleep(TICK).await;
                }
                continue;
            };

            let opened = Handle::open(groups, seed, open_store.clone(), clock.clone(), tasks).await;
            let is_first = matches!(seed, Seed::Founders([first, ..]) if *first == me);
            drop(view);
            let reason = match opened {
                Ok(replica) => {
                    open.send_replace(Some(replica.clone()));
                    restarts.opened(GroupId::TABLES, Instant::now());
                    let reason = self.maintain(&replica, is_first).await;
                    open.send_replace(None);
                    groups.close_stopped(GroupId::TABLES).await;
                    let Some(reason) = reason else { continue };
                    reason
                }
                Err(error) => format!("{error:#}"),
            };

            restarts.sound(Instant::now());
            if restarts.stopped(GroupId::TABLES, &reason, Instant::now()) {
                tracing::error!(
                    reason,
                    "the tables have stopped on this node: opening them again after a pause"
                );
            }
            if let Some(text) = restarts.warning() {
                groups.warnings().set_as(WARNING, WarningKind::StoppedReplica, text);
            }
            sleep_until(restarts.next(|_| false).unwrap_or_else(Instant::now)).await;
        }
    }

    /// Returns why the replica has stopped, or `None` once it has moved away.
    async fn maintain(&self, replica: &Handle, is_first: bool) -> Option<String> {
        loop {
            if let Some(reason) = replica.stopped() {
                return Some(reason);
            }
            seed(&self.metadata.view(), self.groups.me())?;
            if is_first && self.groups.status(GroupId::TABLES).is_some_and(|it| was_never_led(&it))
            {
                self.groups.campaign(GroupId::TABLES);
                sleep(CAMPAIGN_PAUSE).await;
                continue;
            }
            if let Err(error) = replica.purge(PURGE_DEADLINE).await {
                tracing::debug!(%error, "cannot purge the log of the tables; retrying");
            }
            self.metrics.set_tables_bytes(replica.bytes());
            match replica.space_warning() {
                Some(text) => self.groups.warnings().set(WARNING, text),
                None => self.groups.warnings().clear(WARNING),
            }
            self.tasks.tick(TICK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

    use bytes::Bytes;
    use tristream_tables::{Call, Request};

    use super::*;
    use crate::table_group::{Attempt, CallId};
    use tristream_base::disk::{RowRange, RowStore};
    use tristream_control::replicas::testing::{StillClock, bench};
    use tristream_state::metadata::{Command, cluster_version};

    /// Fails its next read or its next write, if told to.
    struct Fragile(BTreeMap<Bytes, Bytes>, Arc<[AtomicBool; 2]>);

    fn check(fails: &AtomicBool) -> io::Result<()> {
        if fails.swap(false, Relaxed) { Err(io::Error::other("broken")) } else { Ok(()) }
    }

    impl RowStore for Fragile {
        fn value(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
            check(&self.1[0]).and_then(|()| self.0.value(key))
        }

        fn rows(&self, from: &[u8], to: &[u8]) -> RowRange<'_> {
            self.0.rows(from, to)
        }

        fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<Option<usize>> {
            check(&self.1[1]).and_then(|()| self.0.set(key, value))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_fails_is_rebuilt_and_loses_nothing() {
        let bench = bench().await;
        let fails = Arc::<[AtomicBool; 2]>::default();
        let stores = Arc::new(AtomicU32::new(0));
        let switches = fails.clone();
        let opened = stores.clone();
        let open_store: OpenStore = Arc::new(move || {
            opened.fetch_add(1, Relaxed);
            Ok(Box::new(Fragile(BTreeMap::new(), switches.clone())))
        });
        let metadata = bench.metadata;
        let groups = bench.groups;
        let tasks = bench.tasks;
        metadata.raise_cluster_version(cluster_version::TABLES, TICK).await.unwrap();
        metadata.propose(&Command::CreateTables { nodes: vec![groups.me()] }, TICK).await.unwrap();
        let clock = Arc::new(StillClock);
        let metrics = Arc::new(Metrics::new());
        let confirm: Confirm = Arc::new(|| Box::pin(async { None }));
        let open = Keeper { metadata, groups, open_store, clock, metrics, confirm, tasks }.start();

        let create = async |table: &str, id: u8| {
            let body = format!(
                r#"{{"TableName": "{table}", "BillingMode": "PAY_PER_REQUEST",
                    "KeySchema": [{{"AttributeName": "k", "KeyType": "HASH"}}],
                    "AttributeDefinitions": [{{"AttributeName": "k", "AttributeType": "S"}}]}}"#
            );
            let call =
                Call { operation: "CreateTable".into(), body: body.into(), ..Call::default() };
            let request = Arc::new(Request::parse(&call).unwrap());
            let attempt = Attempt { call: CallId([id; 16]), first_attempt: None };
            for _ in 0..600 {
                let replica = open.borrow().clone();
                if let Some(replica) = replica
                    && let Ok(response) = replica.write(attempt, request.clone(), 1).await
                {
                    return response.code();
                }
                sleep(CAMPAIGN_PAUSE).await;
            }
            "no response"
        };
        assert_eq!(create("first", 0).await, "ok");
        for (failure, table) in [(0, "read"), (1, "written")] {
            let before = stores.load(Relaxed);
            fails[failure].store(true, Relaxed);
            assert_eq!(create(table, 1 + failure as u8).await, "ok", "{table}");
            assert!(stores.load(Relaxed) > before, "{table}: the store is still in use");
        }
        for (id, table) in (10..).zip(["first", "read", "written"]) {
            assert_eq!(create(table, id).await, "ResourceInUseException");
        }
    }
}
