//! Decides which nodes of `tristream up` have lost their data and must join in their own places.
//!
//! Invariants: it changes nothing; a node that was only interrupted while the cluster was founded,
//! and one that `tristream restore` wrote, do not count as lost. Whatever it cannot read is left to
//! the node, which reports it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use tristream_base::identity::Identity;
use tristream_operations::recovery;

use super::layout::{CONFIG_NAME, Place};
use crate::cli::node;

/// The first nodes of zones that have lost their data or are to `rejoin`. An additional node needs
/// no such decision, because its settings say `join`.
///
/// # Errors
/// There are three, which could found a new cluster.
pub(super) fn lost<'a>(
    places: &'a [Place],
    rejoin: Option<&str>,
) -> anyhow::Result<Vec<&'a Place>> {
    let identities: Vec<Option<Identity>> =
        places.iter().map(|place| identity(&place.dir)).collect();
    let Some(founding) = identities.iter().flatten().find_map(|it| it.founding.as_ref()) else {
        return Ok(Vec::new());
    };
    let is_empty = |it: &Identity| {
        it.founding.is_none() && it.restored_ids_from.is_none() && founding.names(it).is_none()
    };
    let firsts = places.iter().zip(&identities).filter(|(place, _)| place.number < 3);
    let lost = firsts
        .filter(|(place, it)| rejoin == Some(&place.name) || it.as_ref().is_some_and(is_empty));
    let lost = Vec::from_iter(lost.map(|(place, _)| place));
    ensure!(
        lost.len() < 3,
        "az-a, az-b and az-c would all start without data, so nothing was started. Put their directories back. If \
         they are gone for good, start each node that has data with `tristream node --config`, and run `tristream \
         recover`. If they were removed already, add at most two at a time with --nodes"
    );
    Ok(lost)
}

/// What the user must know if several members are [`lost`].
pub(super) fn notice(places: &[Place], rejoin: Option<&str>) -> anyhow::Result<Option<String>> {
    let removed =
        super::size::removed(&Vec::from_iter(places.iter().filter_map(|it| identity(&it.dir))));
    let members = lost(places, rejoin)?.into_iter().filter(|it| !removed.contains(&it.number));
    let names = Vec::from_iter(members.map(|it| it.name.as_str()));
    Ok((names.len() > 1).then(|| {
        format!(
            "{} both lack their data, so they may have to wait for a recovery. If you have one of the directories, \
             stop, and put it in place of the new one. Otherwise run `tristream recover {}` in another terminal, \
             unless you already have",
            names.join(" and "),
            names.join(" ")
        )
    }))
}

/// Whether the node in this directory takes part in a recovery that has not finished.
pub(super) fn is_recovering(dir: &Path) -> bool {
    let mut files = fs::read_dir(data_dir(dir)).into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with(recovery::FILE_PREFIX))
}

fn data_dir(dir: &Path) -> PathBuf {
    node::load(&dir.join(CONFIG_NAME)).map_or_else(|_| dir.to_owned(), |it| it.data_dir)
}

/// A blank identity if the directory has none, and `None` if it cannot be read.
pub(super) fn identity(dir: &Path) -> Option<Identity> {
    match fs::read_to_string(data_dir(dir).join("identity.toml")) {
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

    /// `states` has a letter for each directory: a member, a founder that has not seen the
    /// document, a directory that has applied, a restored one, or none.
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
        Ok(lost.iter().map(|place| place.name.clone()).reduce(|all, name| format!("{all} {name}")))
    }

    #[test]
    fn lost_directories_join_unless_all_three_are_lost() {
        for states in ["---", "mmm", "mff", "r--", "raa", "rmm"] {
            assert_eq!(lost_among(states, None), Ok(None), "{states}");
        }
        for (states, rejoin) in [("m-m", None), ("mam", None), ("mmm", Some("az-b"))] {
            assert_eq!(lost_among(states, rejoin), Ok(Some("az-b".to_owned())), "{states}");
        }
        for (states, rejoin) in [("--m", None), ("-am", None), ("-mm", Some("az-b"))] {
            assert_eq!(lost_among(states, rejoin), Ok(Some("az-a az-b".to_owned())), "{states}");
        }
        assert!(lost_among("--m", Some("az-c")).is_err());
    }
}
