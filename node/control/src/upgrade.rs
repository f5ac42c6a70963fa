//! Raises the cluster version when every node speaks a newer one, on the node that leads the metadata group.
//!
//! Invariant: it proposes a version only after every node of the cluster has answered that it speaks this version. Must
//! not know what a version brings.

use std::time::Duration;

use tokio::time::sleep;
use tristream_base::planted;
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_router::router::Router;
use tristream_state::metadata::cluster_version::{self, FIRST};
use tristream_state::metadata::{self, View};

/// Pause between two rounds of questions, while some node is away or runs an older program. It doubles from the first
/// to the second: the last node of a new cluster joins only a moment after the others.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Starts the loop, which ends once the cluster has the newest version that this node speaks, and opens the node to clients
/// as soon as it may.
pub fn start(router: Router, metadata: metadata::Handle, tasks: &Tasks) {
    match awaits_first_rise(&metadata) {
        true => tasks.spawn(Kind::Helper, open_to_clients(router.clone(), metadata.clone())),
        false => router.finish_starting(),
    }
    tasks.spawn(Kind::Helper, run(router, metadata));
}

/// A cluster is founded with the first version, in which a stream would belong to every account and region. One that has
/// had streams in this version is being upgraded, and keeps serving.
fn awaits_first_rise(metadata: &metadata::Handle) -> bool {
    let view = metadata.view();
    let is_new = view.next_incarnation == View::default().next_incarnation;
    is_new && view.cluster_version == FIRST && metadata.cluster_version_max() > FIRST
}

async fn open_to_clients(router: Router, metadata: metadata::Handle) {
    await_version(&router, &metadata).await;
    router.finish_starting();
}

/// Waits for at most 10 seconds until a new cluster has the version that its nodes speak.
#[boxed]
pub async fn first_rise(router: &Router, metadata: &metadata::Handle) {
    let _ = tokio::time::timeout(Duration::from_secs(10), await_version(router, metadata)).await;
}

/// Waits until a new cluster has its version, or turns out to have a node that speaks only the first.
async fn await_version(router: &Router, metadata: &metadata::Handle) {
    let mut views = metadata.watch();
    while awaits_first_rise(metadata) {
        let finds_older_node = async {
            while !router.cluster_versions_max().await.contains(&Some(FIRST)) {
                sleep(PAUSE_MIN * 4).await;
            }
        };
        tokio::select! {
            Ok(()) = views.changed() => {}
            () = finds_older_node => break,
        }
    }
}

async fn run(router: Router, metadata: metadata::Handle) {
    let (mut views, mut leader) = (metadata.watch(), metadata.watch_leader());
    let (newest, mut pause) = (metadata.cluster_version_max(), PAUSE_MIN);
    loop {
        let current = views.borrow_and_update().cluster_version;
        if current >= newest {
            return;
        }
        if !leader.borrow_and_update().ready_here {
            let changed = tokio::select! {
                changed = views.changed() => changed,
                changed = leader.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
            continue;
        }
        let mut spoken = router.cluster_versions_max().await;
        if planted!(VersionRaisedEarly) {
            spoken.clear();
        }
        spoken.push(Some(newest));
        if let Some(to) = cluster_version::next(current, &spoken) {
            match metadata.raise_cluster_version(to, PROPOSE_DEADLINE).await {
                Ok(_) => tracing::info!(
                    from = current,
                    to,
                    "all nodes support a newer cluster version: raising it"
                ),
                Err(error) => tracing::info!(to, %error, "cannot raise the cluster version yet"),
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}
