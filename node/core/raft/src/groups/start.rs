//! Creates `Groups`, and starts the tasks that serve all groups of a node.
//!
//! The tasks get `Groups` through a weak reference, so that they do not keep it alive.
//! Must not know what the tasks decide.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tristream_base::disk::FreeSpace;
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::opaque::Opaque;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::Log;
use tristream_proto::domain::GroupId;

use super::{Groups, Registry, background_repair, drain, failed_reads, observer, retired};
use crate::config::Config;
use crate::elections::takeover;
use crate::health::driver::Driver;
use crate::health::{Thresholds, heartbeats, pulse};
use crate::repair::Repair;
use crate::replication::network::Transport;

impl Groups {
    /// Starts the shared tasks. No group is open yet.
    pub fn new(
        config: &Config,
        log: Log,
        peers: &Peers,
        entropy: &dyn Entropy,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> anyhow::Result<Groups> {
        config.openraft(GroupId::META)?;

        let room = FreeSpace::new();
        let transport = Arc::new(Transport::new(
            peers,
            entropy.u64(),
            Thresholds::of(config),
            config.pulse(),
            &room,
            &tasks,
        ));
        let repair = Arc::new(Repair::new(log.clone(), transport.clone()));

        let groups = Groups {
            inner: Arc::new(Opaque::new(Registry {
                config: config.clone(),
                log,
                me: peers.roster().now().me,
                transport,
                repair,
                tasks,
                metrics,
                room,
                events: Arc::default(),
                open: RwLock::default(),
                opening: Mutex::default(),
                is_closing: AtomicBool::new(false),
                ends: watch::channel(0).0,
                retired: Arc::default(),
                drained_until: watch::channel(None).0,
                unserved: RwLock::default(),
                voters_differ: AtomicBool::new(false),
            })),
        };

        groups.spawn_tasks();
        Ok(groups)
    }

    fn spawn_tasks(&self) {
        let Registry { config, log, transport, repair, tasks, .. } = &**self.inner;
        let weak = Arc::downgrade(&self.inner);
        let groups = move || weak.upgrade().map(|inner| Groups { inner });

        tasks.spawn_loop("group observer", groups.clone(), observer::run);
        let parts = (repair.clone(), tasks.clone(), groups.clone());
        tasks.spawn_loop("repair", parts, |(repair, tasks, groups)| {
            background_repair::run(repair, tasks, groups)
        });
        let parts = (repair.clone(), tasks.clone(), groups.clone());
        tasks.spawn_loop("failed reads", parts, |(repair, tasks, groups)| {
            failed_reads::run(repair, tasks, groups)
        });
        let parts = (self.inner.retired.clone(), tasks.clone(), groups.clone());
        tasks.spawn_loop("dormancy", parts, |(retired, tasks, groups)| {
            retired::run(retired, tasks, groups)
        });
        tasks.spawn(Kind::Failover, heartbeats::run(config.clone(), tasks.clone(), groups.clone()));
        let parts = (self.inner.drained_until.subscribe(), groups.clone());
        tasks.spawn_loop("drains", parts, |(drains, groups)| drain::run(drains, groups));
        tasks.spawn(Kind::Failover, takeover::run(groups));

        let health = Driver {
            peers: self.peers().clone(),
            transport: transport.clone(),
            log: log.clone(),
            metrics: self.inner.metrics.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(Kind::Failover, health.run());
        tasks.spawn(
            Kind::Failover,
            pulse::send_to_all(transport.clone(), log.clone(), config.clone(), tasks.clone()),
        );
    }
}
