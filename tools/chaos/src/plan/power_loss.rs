//! The power loss that ends a default run. Pure.
//!
//! Invariant: it is planned only for a cluster that promises to lose nothing by it, because it hits
//! every stream.

use std::time::Duration;

use tristream_client::domain::Durability;
use tristream_client::wire::ClusterStatusResponse as Status;
use tristream_faults::script::{Event, Target};
use tristream_faults::{Fault, Kind};

/// One zone returns late, so that a record on only its disk is lost too.
pub(crate) fn fault(seed: u64) -> Event {
    let lasts = |zone| Duration::from_secs(if seed % 3 == zone as u64 { 5 } else { 1 });
    let targets = (0..3).map(|zone| (Target::Zone(zone), lasts(zone))).collect();
    Event { at: Duration::from_secs(2), ..Event::inject(Fault::new(Kind::PowerLoss), targets) }
}

/// Why this cluster gets none.
pub(crate) fn obstacle(status: &Status) -> Option<String> {
    let full = Durability::default().to_string();
    // The level of the whole status also says `quorum-fsync` if the nodes disagree.
    let node = status.nodes.iter().find(|node| node.alive && node.durability != full)?;
    Some(format!(
        "{} is set to {}, so a power loss could take records of any stream (--scenario power-loss causes one anyway)",
        node.name(),
        node.durability
    ))
}

#[cfg(test)]
mod tests {
    use tristream_client::wire::NodeStatus;

    use super::*;

    #[test]
    fn it_needs_full_durability_on_every_node() {
        let levels = ["quorum-fsync", "quorum-memory", "leader-memory", ""];
        for case in 0..64 {
            let nodes = [case % 4, case / 4 % 4, case / 16].map(|level: usize| NodeStatus {
                alive: true,
                durability: levels[level].into(),
                ..Default::default()
            });
            let nodes = nodes.into();
            let durability = levels[0].into();
            let status = Status { nodes, durability, ..Default::default() };
            assert_eq!(obstacle(&status).is_none(), case == 0, "{status:?}");
        }
    }
}
