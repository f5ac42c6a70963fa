//! Raises the cluster version when every node speaks a newer one, on the node that leads the metadata group.
//!
//! Invariant: it proposes a version only after every node of the cluster has answered that it speaks this version. Must
//! not know what a version brings.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::metadata::{self, cluster_version};
use crate::router::Router;
use crate::tasks::{Kind, Tasks};

/// Pause between two rounds of questions, while some node is away or runs an older program. It doubles from the first
/// to the second: the last node of a new cluster joins only a moment after the others.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a new node waits for the first rise. A peer that died right after the founding prevents it.
const FIRST_RISE_MAX: Duration = Duration::from_secs(10);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Starts the loop. It ends once the cluster has the newest version that this node speaks.
pub fn start(router: Router, metadata: metadata::Handle, tasks: &Tasks) {
    tasks.spawn(Kind::Helper, run(router, metadata));
}

/// Waits until a new cluster has the version that its nodes speak. It is founded with the first one, in which it would
/// refuse much, and make streams without a region.
pub async fn first_rise(router: &Router, metadata: &metadata::Handle) {
    let risen = async {
        loop {
            let spoken = router.cluster_versions_max().await.into_iter().flatten();
            let common = spoken.fold(metadata.cluster_version_max(), u32::min);
            if metadata.view().cluster_version >= common {
                return;
            }
            sleep(PAUSE_MIN).await;
        }
    };
    // Without the rise, the node serves what the first version allows.
    let _ = timeout(FIRST_RISE_MAX, risen).await;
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
                    "every node speaks it: the cluster version rises"
                ),
                Err(error) => tracing::info!(to, %error, "the cluster version did not rise yet"),
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}
