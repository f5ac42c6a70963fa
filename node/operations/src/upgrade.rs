//! Raises the cluster version when every node speaks a newer one, on the node that leads the
//! metadata group. That node also stores the settings that all nodes share, and marks the streams
//! of deliveries that an older version created.
//!
//! Invariant: it proposes a version or settings only after every node of the cluster has responded.
//! Must not know what the settings mean.

mod agreement;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tristream_base::members::Member;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::wire;
use tristream_router::Router;
use tristream_state::metadata::SharedSettings;
use tristream_state::metadata::cluster_version::{self, AGREEMENT, FIRST};
use tristream_state::metadata::{self, View};

use crate::Handles;

pub use agreement::Agreement;

/// The pause between two polls while a node is down or runs an older release. It doubles from
/// `PAUSE_MIN` to `PAUSE_MAX`, starting low because the last node of a new cluster joins only a
/// moment after the others.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// A cluster is founded with the first version, in which a stream would belong to every account and
/// region. One that has had streams in this version is being upgraded, and keeps serving.
fn awaits_first_rise(metadata: &metadata::Handle) -> bool {
    let view = metadata.view();
    let is_new = view.next_incarnation == View::default().next_incarnation;
    is_new && view.cluster_version == FIRST && metadata.cluster_version_max() > FIRST
}

async fn run(handles: Arc<Handles>, metadata: metadata::Handle, agreement: Agreement) {
    let mut views = metadata.watch();
    let mut leader = metadata.watch_leader();
    let mut pause = PAUSE_MIN;
    loop {
        let view = views.borrow_and_update().clone();
        let leads = leader.borrow_and_update().ready_here;
        let asks = leads
            && (view.cluster_version < metadata.cluster_version_max()
                || agreement.is_pending(&view));
        let marks = leads
            && view.cluster_version >= AGREEMENT
            && view.streams.values().any(|stream| stream.awaits_mark());
        drop(view);
        if asks {
            raise(&handles, &metadata, &agreement).await;
        } else {
            agreement.end_dispute();
        }
        if marks && let Err(error) = handles.admin.mark_streams(PROPOSE_DEADLINE).await {
            tracing::debug!(%error, "cannot mark the streams of deliveries; retrying");
        }
        tokio::select! {
            biased;
            () = sleep(pause), if asks || marks => pause = (2 * pause).min(PAUSE_MAX),
            Ok(()) = views.changed() => {}
            Ok(()) = leader.changed() => {}
            else => return,
        }
    }
}

/// Asks all nodes once, and proposes the version and the settings that their responses allow.
async fn raise(handles: &Handles, metadata: &metadata::Handle, agreement: &Agreement) {
    let others = versions_and_settings(&handles.router).await;
    let mut spoken = Vec::from_iter(others.iter().map(|(_, version, _)| *version));
    if planted!(VersionRaisedEarly) {
        spoken.clear();
    }
    spoken.push(Some(metadata.cluster_version_max()));
    let from = metadata.view().cluster_version;
    let to = cluster_version::next(from, &spoken).unwrap_or(from);
    let others = others.into_iter().map(|(name, _, settings)| Some((name, settings?)));
    let settings = match others.collect::<Option<_>>() {
        Some(others) if to >= AGREEMENT => agreement.choose(handles, metadata, others).await,
        _ => None,
    };

    let proposed = match settings {
        Some(settings) => metadata.agree(to, settings, PROPOSE_DEADLINE).await,
        None if to > from => metadata.raise_cluster_version(to, PROPOSE_DEADLINE).await,
        None => return,
    };
    match proposed {
        Ok(_) if to == from => {}
        Ok(_) => tracing::info!(from, to, "all nodes support a newer cluster version: raising it"),
        Err(error) => {
            tracing::info!(to, %error, "cannot store the cluster version or the settings yet")
        }
    }
}

/// The name of each other node. If it responds, also the newest cluster version that it speaks,
/// and its own values of the settings that the cluster stores.
#[boxed]
async fn versions_and_settings(
    router: &Router,
) -> Vec<(String, Option<u32>, Option<SharedSettings>)> {
    let row = |(member, found): (Member, Option<wire::ProbeResponse>)| {
        let version = found.as_ref().map(|it| it.cluster_version_max);
        (member.name, version, found.and_then(|it| SharedSettings::from_json(&it.shared_settings)))
    };
    router.probe_others().await.into_iter().map(row).collect()
}
