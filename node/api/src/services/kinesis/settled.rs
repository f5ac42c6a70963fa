//! `--wait-for-streams`: holds the response to CreateStream or DeleteStream until the change has
//! finished.

use tokio::time::timeout;
use tristream_boxed::boxed;
use tristream_state::metadata::StreamStatus;

use super::access::Named;
use super::{Api, CONTROL_DEADLINE, Operation};

/// An extension of each request to a node that has the option.
#[derive(Clone)]
pub(crate) struct WaitsForStreams;

/// Waits after a successful call. At the deadline the call still succeeds, because its change is
/// committed.
#[boxed]
pub(super) async fn wait(api: &Api, operation: Operation, named: &Named) {
    let unfinished = match operation.name() {
        "CreateStream" => StreamStatus::Creating,
        "DeleteStream" => StreamStatus::Deleting,
        _ => return,
    };
    let Some(name) = named.stream(operation, api) else { return };
    let mut views = api.streams.watch_view();
    let finished = views.wait_for(|view| name.find(view).is_none_or(|it| it.status != unfinished));
    let _ = timeout(CONTROL_DEADLINE, finished).await;
}
