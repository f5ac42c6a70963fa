//! Words an error for the page, with what the console knows beyond the node that met it.
//!
//! Invariant: while injected faults hinder the cluster, the remedy for a missing majority is to
//! heal them, and never a recovery. Must not know which request has failed.

use std::sync::Arc;

use futures::future::join_all;
use serde::Deserialize;
use tristream_base::faults::{Halt, Halted};
use tristream_boxed::boxed;
use tristream_faults::Kind;
use tristream_proto::recording::FaultKind as Effect;
use tristream_router as router;

use super::report::Health;
use super::{Console, Error};

impl Console {
    /// The cause of an error in words, without a final period.
    #[boxed]
    pub async fn explain(self: &Arc<Self>, error: &Error) -> String {
        use router::Error::{NotActive, Unavailable, Unknown};
        match error {
            Error::Router(Unavailable(_) | Unknown(_)) => {
                let faults = self.hindering_faults().await;
                if faults.is_empty() {
                    let missing_majority = self.parts.handles.router.no_majority();
                    return missing_majority.unwrap_or_else(|| error.to_string());
                }
                let faults = faults.join("; ");
                format!("no majority responded in time, so heal the faults first ({faults})")
            }
            Error::Router(NotActive(stream)) => format!(
                "stream {stream} is busy with another change: its creation, its deletion, a split \
                 or a merge"
            ),
            _ => error.to_string().trim_end_matches('.').to_owned(),
        }
    }

    /// The active faults that can keep a group from committing, in words.
    async fn hindering_faults(self: &Arc<Self>) -> Vec<String> {
        if self.parts.faults.is_none() {
            return vec![];
        }

        let halts = self.halts().await.into_iter().enumerate();
        let by_node = join_all(halts.map(|(place, halt)| self.hindrances_of(place, halt))).await;
        by_node.concat()
    }

    async fn hindrances_of(self: &Arc<Self>, place: usize, halt: Option<Halted>) -> Vec<String> {
        let name = self.member(place).name;
        let health = match halt.map(|halted| halted.how) {
            Some(Halt::Pause) => return vec![format!("{name} is paused")],
            Some(Halt::Kill) => return vec![format!("{name} is dead")],
            None if place == self.me() => Some(self.report().await.health),
            None => self.clone().fetch_report(place).await.map(|report| report.health.clone()),
        };

        let faults = health.iter().flat_map(hindering);
        faults.map(|words| format!("{name}: {words}")).collect()
    }
}

/// The words of a node's faults that affect its messages or its disk.
fn hindering(health: &Health) -> Vec<&str> {
    let of_messages = health.faults.iter().flatten().map(|fault| fault.words.as_str());
    let local = health.local_faults.iter().filter_map(|fault| {
        let effect = Kind::deserialize(&fault["fault"]).ok()?.spec().effect;
        let is_harmless = matches!(effect, Effect::Clock | Effect::Other);
        if is_harmless { None } else { fault["words"].as_str() }
    });
    of_messages.chain(local).collect()
}
