//! Decides which node of `tristream up` has lost its data and must join in its own place.
//!
//! Invariants: it changes nothing; a node that was only interrupted while the cluster was founded, and one that
//! `tristream restore` wrote, do not count as lost. Whatever it cannot read is left to the node, which reports it.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::bail;
use tristream_base::identity::Identity;

use super::layout::{CONFIG_NAME, Place};
use crate::cli::node;

/// The first node of a zone that has lost its data or is to `rejoin`, if there is one. An additional node needs no such
/// decision, because its settings say `join`.
///
/// # Errors
/// There are two, so the cluster has no majority.
pub(super) fn lost<'a>(
    places: &'a [Place],
    rejoin: Option<&str>,
) -> anyhow::Result<Option<&'a Place>> {
    let identities: Vec<Option<Identity>> =
        places.iter().map(|place| identity(&place.dir)).collect();
    let Some(founding) = identities.iter().flatten().find_map(|it| it.founding.as_ref()) else {
        return Ok(None);
    };
    let is_empty = |it: &Identity| {
        it.founding.is_none() && it.restored_ids_from.is_none() && founding.names(it).is_none()
    };
    let (lost, kept): (Vec<_>, Vec<_>) =
        places.iter().zip(&identities).filter(|(place, _)| place.number < 3).partition(
            |(place, it)| rejoin == Some(&place.name) || it.as_ref().is_some_and(is_empty),
        );
    match (&lost[..], kept.first()) {
        ([], _) => Ok(None),
        ([(place, _)], _) => Ok(Some(place)),
        ([(one, _), (other, _), ..], survivor) => {
            // If all three count, the one that is to rejoin has the only data.
            let has_data = || lost.iter().find(|(place, _)| rejoin == Some(&place.name));
            let source = survivor.or_else(has_data).map_or(one, |(place, _)| place).dir.display();
            bail!(
                "{} and {} both lack their data, and only one node can be replaced at a time. Put their directories \
                 back, or make a new cluster from a backup or from the remaining directory: \
                 tristream restore {source} --data-dir NEW_DIR",
                one.name,
                other.name
            )
        }
    }
}

/// A blank identity if the directory has none, and `None` if it cannot be read.
pub(super) fn identity(dir: &Path) -> Option<Identity> {
    let dir = node::load(&dir.join(CONFIG_NAME)).map_or_else(|_| dir.to_owned(), |it| it.data_dir);
    match fs::read_to_string(dir.join("identity.toml")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Identity::default()),
        text => toml::from_str(&text.ok()?).ok(),
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::NodeId;

    use super::*;
    use crate::cli::tuning::Tuning;
    use crate::cli::up::layout::Layout;
    use tristream_base::identity::{Founder, Founding};

    /// `states` has a letter for each directory: a member, a founder that has not seen the document, a directory that
    /// has applied, a restored one, or none.
    fn lost_among(states: &str, rejoin: Option<&str>) -> Result<Option<String>, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let places = Layout::find(dir.path(), None, None, None, None, &Tuning::default())
            .expect("found")
            .places;
        let founder = |(id, place): (u64, &Place)| Founder {
            node: NodeId(id),
            az: place.name.clone(),
            nonce: "first".to_owned(),
        };
        let founders = (1..).zip(&places).map(founder).collect();
        let founding = Founding { cluster: "otter".to_owned(), is_restored: false, founders };
        for (place, state) in places.iter().zip(states.chars()).filter(|(_, it)| *it != '-') {
            let identity = Identity {
                az: place.name.clone(),
                nonce: if "mf".contains(state) { "first" } else { "later" }.to_owned(),
                founding: (state == 'm').then(|| founding.clone()),
                restored_ids_from: (state == 'r').then_some(NodeId(4)),
                ..Identity::default()
            };
            fs::create_dir_all(&place.dir).expect("created");
            let text = toml::to_string(&identity).expect("TOML");
            fs::write(place.dir.join("identity.toml"), text).expect("written");
        }
        let lost = lost(&places, rejoin).map_err(|error| error.to_string())?;
        Ok(lost.map(|place| place.name.clone()))
    }

    #[test]
    fn one_lost_directory_joins_and_two_are_refused() {
        for states in ["---", "mmm", "mff", "r--", "raa", "rmm"] {
            assert_eq!(lost_among(states, None), Ok(None), "{states}");
        }
        for (states, rejoin) in [("m-m", None), ("mam", None), ("mmm", Some("az-b"))] {
            assert_eq!(lost_among(states, rejoin), Ok(Some("az-b".to_owned())), "{states}");
        }
        for (states, rejoin) in [("--m", None), ("-am", None), ("-mm", Some("az-b"))] {
            let why = lost_among(states, rejoin).expect_err(states);
            assert!(why.contains("tristream restore") && why.contains("az-c --data-dir"), "{why}");
        }
    }
}
