//! The names of the nodes of `tristream up`, and which of them a start runs.
//!
//! Pure. Invariants: a node's number determines its zone, its name and its ports; a node that was
//! removed from the cluster returns only if `--nodes` asks for it and its data is gone.

use std::collections::BTreeSet;

use anyhow::ensure;
use tristream_base::identity::Identity;
use tristream_base::members::NODES_MAX;

pub(super) const ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];
/// The largest value of `--nodes`.
pub(super) const MAX: u16 = NODES_MAX as u16;

/// The zone of the node with this number, counted from 0.
pub(super) fn zone(number: u16) -> &'static str {
    ZONES[usize::from(number % 3)]
}

/// `az-a`, `az-b`, `az-c`, `az-a-2`, `az-b-2`, and so on.
pub(super) fn name(number: u16) -> String {
    match number / 3 {
        0 => zone(number).to_owned(),
        round => format!("{}-{}", zone(number), round + 1),
    }
}

/// The inverse of [`name`].
pub(super) fn number(text: &str) -> Option<u16> {
    (0..MAX).find(|number| name(*number) == text)
}

/// Parses the value of `--rejoin`.
pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    number(text).map(name).ok_or("expected the name of a node, such as az-b or az-b-2")
}

/// The numbers of the nodes that have left the cluster, according to the best informed of the
/// `identities`.
pub(super) fn removed(identities: &[Identity]) -> BTreeSet<u16> {
    let newest = identities.iter().max_by_key(|it| it.successors.len() + it.removed.len());
    let is_removed = |number: &u16| {
        let name = name(*number);
        newest.is_some_and(|it| {
            let mut founders = it.founding.iter().flat_map(|founding| &founding.founders);
            let founder = founders.find(|founder| founder.az == name).map(|founder| founder.node);
            let joined = it.successors.iter().rfind(|successor| successor.name() == name);
            let node = joined.map(|successor| successor.node).or(founder);
            node.is_some_and(|node| it.removed.contains(&node))
        })
    };
    (0..MAX).filter(is_removed).collect()
}

/// The numbers of the nodes to run, rising. The settings list `known` nodes, and `wanted` is the
/// value of `--nodes`.
pub(super) fn choose(
    known: u16,
    wanted: Option<u16>,
    removed: &BTreeSet<u16>,
    is_empty: impl Fn(u16) -> bool,
) -> anyhow::Result<Vec<u16>> {
    let count = known.max(wanted.unwrap_or(3));
    let (gone, mut numbers): (Vec<u16>, Vec<u16>) =
        (0..count).partition(|number| removed.contains(number));
    let has = numbers.len();
    let wanted = wanted.map_or(numbers.len(), usize::from);
    ensure!(
        wanted >= has,
        "the cluster has {has} nodes, and --nodes {wanted} would abandon the data of the others: start it \
         without --nodes, and remove them with `tristream node remove NAME`"
    );
    numbers.extend(gone.into_iter().filter(|number| is_empty(*number)).take(wanted - has));
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::NodeId;

    use super::*;
    use tristream_base::identity::{Founder, Founding};
    use tristream_base::members::{Address, Successor};

    #[test]
    fn additional_nodes_go_to_the_zones_in_turn() {
        let names = [0, 2, 3, 4, 6, MAX - 1].map(name);
        assert_eq!(names, ["az-a", "az-c", "az-a-2", "az-b-2", "az-a-3", "az-c-16"]);
        assert_eq!(["az-b-2", "az-b-1", "az-a-17"].map(number), [Some(4), None, None]);
    }

    #[test]
    fn a_cluster_grows_with_the_flag_and_shrinks_only_by_removal() {
        let run = |known, wanted, removed: &[u16], is_empty: bool| {
            choose(known, wanted, &removed.iter().copied().collect(), |_| is_empty)
        };
        assert_eq!(run(0, None, &[], true).unwrap(), [0, 1, 2]);
        assert_eq!(run(3, Some(5), &[], true).unwrap(), [0, 1, 2, 3, 4]);
        assert_eq!(run(5, None, &[], false).unwrap(), [0, 1, 2, 3, 4]);
        let refused = run(5, Some(4), &[], false).unwrap_err().to_string();
        assert!(refused.contains("tristream node remove"), "{refused}");
        for (wanted, is_empty) in [(None, true), (Some(4), true), (Some(5), false)] {
            assert_eq!(run(5, wanted, &[3], is_empty).unwrap(), [0, 1, 2, 4], "{wanted:?}");
        }
        assert_eq!(run(5, Some(5), &[3], true).unwrap(), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_name_is_removed_if_its_newest_node_is() {
        let joined = |node, name: &str| Successor {
            node: NodeId(node),
            address: Some(Address { name: name.into(), peer: "".into(), kinesis: "".into() }),
            ..Successor::default()
        };
        let founders = vec![Founder { node: NodeId(2), az: "az-b".into(), nonce: "".into() }];
        let informed = Identity {
            founding: Some(Founding { cluster: "otter".into(), is_restored: false, founders }),
            successors: vec![joined(4, "az-a-2"), joined(5, "az-c-2"), joined(6, "az-a-2")],
            removed: [2, 4, 5].map(NodeId).into(),
            ..Identity::default()
        };
        assert_eq!(removed(&[informed, Identity::default()]), BTreeSet::from([1, 5]));
        assert!(removed(&[]).is_empty());
    }
}
