//! Puts together a node's guard and its audit log.

use std::sync::Arc;

use tristream_base::trust::Trust;
use tristream_base::world::World;
use tristream_operations::Handles;
use tristream_services::access::{self, Guard, Metadata, PlainHttp};
use tristream_services::audit::Audit;

use super::boot::Boot;
use crate::config::Config;

/// The guard of all ports.
pub(super) fn guard(
    config: &Config,
    world: &World,
    trust: Trust,
    audit: Audit,
    plain_http: PlainHttp,
) -> Arc<Guard> {
    // The settings were validated. If they were not, no proxy is trusted.
    let trusted_proxies = access::parse_networks(&config.trusted_proxies).unwrap_or_default();
    let account = config.account.clone();
    let region = config.region.clone();
    let clock = world.clock.clone();
    Guard::new(access::Parts { trust, audit, clock, account, region, trusted_proxies, plain_http })
}

impl Boot {
    /// Puts the stage of the metadata in force, before the node serves its first client.
    pub(super) async fn secure(&self, handles: &Handles) -> anyhow::Result<()> {
        let views = handles.router.watch_view();
        let asked = handles.router.clone();
        let confirm = Box::new(move || -> futures::future::BoxFuture<'static, bool> {
            let router = asked.clone();
            Box::pin(async move { router.fresh_view().await.is_confirmed })
        });
        self.guard.attach_tables(handles.tables.clone());
        self.guard.attach(Metadata { views, confirm });
        self.tasks.spawn_loop("current keys", self.guard.clone(), Guard::stay_current);

        let is_restored = self.probe_responder.identity().founding.is_some_and(|it| it.is_restored);
        let securing = self
            .keeper
            .clone()
            .start(handles, self.guard.clone(), is_restored, &self.tasks)
            .await?;
        self.rpc.securing.send_replace(Some(securing));
        Ok(())
    }
}
