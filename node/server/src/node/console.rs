//! Gives the HTTP server its console, which starts once the router runs.

use std::sync::{Arc, OnceLock};

use tristream_base::clock::Clock;
use tristream_base::faults::{Faults, Processes};
use tristream_base::net::Net;
use tristream_base::tasks::Kind;
use tristream_console::{Console, Parts};

use super::boot::Boot;

/// Returns the place where the console will be. `net` and `clock` are without faults.
pub(super) fn attach(
    boot: &Boot,
    net: Arc<dyn Net>,
    clock: Arc<dyn Clock>,
    faults: Option<Faults>,
    processes: Arc<OnceLock<Box<dyn Processes>>>,
) -> Arc<OnceLock<Arc<Console>>> {
    let console = Arc::new(OnceLock::new());
    let slot = console.clone();
    let mut running = boot.rpc.handles.subscribe();
    let layers = boot.layers.clone();
    let metrics = boot.metrics.clone();
    let tasks = boot.tasks.clone();
    let guard = boot.guard.clone();
    boot.tasks.spawn(Kind::Helper, async move {
        let handles = running.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let (Some(handles), Some(layers)) = (handles, layers.get()) else { return };
        let groups = layers.groups.clone();
        let log = layers.log.clone();
        let parts =
            Parts { handles, groups, log, metrics, clock, net, faults, processes, guard, tasks };
        slot.get_or_init(|| Console::start(parts));
    });
    console
}
