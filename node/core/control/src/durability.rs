//! Lowers the durability level when all nodes are set to the same lower level, and tells the
//! operator.
//!
//! Invariant: a node acks at a lower level only while all others, when they last responded, were
//! set to it too. So one node with a wrong setting endangers nothing. A node at the default level
//! polls no peers. Must not know how a level is reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::Tasks;
use tristream_proto::domain::Durability;
use tristream_proto::wire;
use tristream_raft::{Groups, Levels};
use tristream_router::Router;

/// The pause between two polls of the other nodes.
const PAUSE: Duration = Duration::from_millis(500);
const SUBJECT: &str = "durability";

/// The settings of the other nodes, by name; `None` until a node has answered.
type Others = BTreeMap<String, Option<Durability>>;

/// Starts to compare `set`, the setting of this node, with those of the others.
pub fn start(
    set: Durability,
    router: Router,
    groups: Groups,
    metrics: Arc<Metrics>,
    tasks: &Tasks,
) {
    let put_in_force = move |in_force, objection: Option<String>| {
        groups.ack_tracker().set_levels(Levels { set, in_force });
        metrics.set_durability(set, in_force);
        match objection {
            Some(objection) => metrics.warnings().set(SUBJECT, objection),
            None => metrics.warnings().clear(SUBJECT),
        }
    };
    put_in_force(Durability::QuorumFsync, None);
    let Some(turned_down) = set.warning() else { return };
    let parts = (router, put_in_force, turned_down);
    tasks.spawn_loop("durability", parts, move |(router, put_in_force, turned_down)| async move {
        let mut others = Others::new();
        let mut told = String::new();
        loop {
            let newest = |(name, answer): (String, Option<Durability>)| {
                let level = answer.or(others.get(&name).copied().flatten());
                (name, level)
            };
            others = durabilities(&router).await.into_iter().map(newest).collect();
            let objection = objection(set, &others);
            let news = objection.as_ref().unwrap_or(&turned_down);
            if *news != told {
                tracing::warn!("{news}");
                told.clone_from(news);
                let in_force = if objection.is_some() { Durability::QuorumFsync } else { set };
                put_in_force(in_force, objection);
            }
            sleep(PAUSE).await;
        }
    });
}

/// Why `set` is not in force, if it is not.
fn objection(set: Durability, others: &Others) -> Option<String> {
    let objects = |(zone, level): (&String, &Option<Durability>)| match level {
        None => Some(format!("{zone} has not responded yet")),
        Some(level) => (*level != set).then(|| format!("{zone} is set to {level}")),
    };
    let objections: Vec<String> = others.iter().filter_map(objects).collect();
    (!objections.is_empty()).then(|| {
        format!(
            "durability is set to {set} here, but {}: puts are acknowledged at quorum-fsync until all \
             nodes run with the same setting",
            objections.join(" and ")
        )
    })
}

/// The name of each other node, and the durability that it is set to if it answers.
async fn durabilities(router: &Router) -> Vec<(String, Option<Durability>)> {
    let answers = router.probe_others().await.into_iter();
    let level = |answer: wire::ProbeResponse| Durability::from_wire(&answer.durability);
    answers.map(|(member, answer)| (member.name, answer.map(level))).collect()
}

#[cfg(test)]
mod tests {
    use Durability::{LeaderFsync, LeaderMemory, QuorumFsync};

    use super::*;

    #[test]
    fn a_lower_level_needs_the_word_of_both_others() {
        let with = |third| {
            let others = [("az-b".to_owned(), Some(LeaderMemory)), ("az-c".to_owned(), third)];
            objection(LeaderMemory, &others.into())
        };
        assert_eq!(with(Some(LeaderMemory)), None);
        assert!(with(None).unwrap().contains("but az-c has not responded yet:"));
        assert!(with(Some(QuorumFsync)).unwrap().contains("but az-c is set to quorum-fsync:"));
        assert!(with(Some(LeaderFsync)).is_some());
    }
}
