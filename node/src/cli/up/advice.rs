//! The commands that `tristream up` advises.
//!
//! Invariants: a command has every flag that it needs to reach this cluster. A directory is called
//! deletable only after an ordinary removal, and a rejoin is advised only if it can finish. Must
//! not read what a node has logged.

use std::collections::BTreeSet;

use tristream_cli::shell::quoted;

use super::layout::{Layout, PEERS_DEFAULT, Place};
use super::{DIR_DEFAULT, security, size};

/// The flags with which a client command reaches these nodes. Each begins with a space.
pub(super) fn client_flags<'a>(
    layout: &Layout,
    members: impl IntoIterator<Item = &'a Place>,
    is_secure: bool,
) -> String {
    let peers = Vec::from_iter(members.into_iter().map(|place| place.peer.as_str()));
    let mut flags = String::new();
    if !peers.iter().copied().take(3).eq(PEERS_DEFAULT.split(',')) {
        flags += &format!(" --endpoint {}", peers.join(","));
    }
    if is_secure && layout.dir.as_os_str() != DIR_DEFAULT {
        flags += &format!(" --secrets {}", quoted(layout.dir.join(security::UP_SECRETS)));
    }
    flags
}

/// What to do about the `refused` directories. `unusable` also has the nodes that are empty or
/// rejoining, and `members` has all.
pub(super) fn for_refused(
    layout: &Layout,
    [refused, unusable, members]: [&[&Place]; 3],
    is_secure: bool,
) -> String {
    let Some(first) = refused.first() else { return String::new() };
    let zones = BTreeSet::from_iter(unusable.iter().map(|place| size::zone(place.number)));
    if zones.len() < 2 {
        return format!("To replace this node, start `tristream up` with --rejoin {}", first.name);
    }
    let names = Vec::from_iter(unusable.iter().map(|place| place.name.as_str())).join(", ");
    let cause =
        format!("A rejoin needs both other zones, but none of {names} has a usable directory.");
    if unusable.len() < members.len() {
        let dirs = Vec::from_iter(refused.iter().map(|place| quoted(&place.dir))).join(" and ");
        return format!(
            "{cause} Move {dirs} elsewhere, and keep what you move: it may hold records that the other nodes lack. \
             Then start `tristream up` again, which names the `tristream recover` to run."
        );
    }
    let mut new = layout.dir.components().as_path().as_os_str().to_owned();
    new.push("-restored");
    let secret = if is_secure {
        format!(" --secret-file {}", quoted(layout.dir.join(security::UP_SECRETS)))
    } else {
        String::new()
    };
    format!(
        "{cause} Begin a new cluster from a backup, or from one of the directories with `tristream restore {} \
         --data-dir {}{secret}`. Each may lack other records, so restore them all and compare the reports.",
        quoted(&first.dir),
        quoted(new)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tuning::Tuning;

    #[test]
    fn a_rejoin_is_advised_only_while_two_zones_are_usable() {
        for count in 3..=6 {
            let dir = tempfile::tempdir().expect("a directory");
            let layout =
                Layout::find(dir.path(), Some(count), None, None, None, &Tuning::default());
            let layout = layout.expect("found");
            let members = Vec::from_iter(&layout.places);
            let all = (1 << count) - 1;
            for set in 1..=all {
                let refused =
                    Vec::from_iter(layout.places.iter().filter(|it| set >> it.number & 1 == 1));
                let advice = for_refused(&layout, [&refused, &refused, &members], false);
                let is_one_zone = [0b1001, 0b10010, 0b10_0100].iter().any(|zone| set & !zone == 0);
                assert_eq!(
                    ["--rejoin", "tristream recover", "tristream restore"]
                        .map(|it| advice.contains(it)),
                    [is_one_zone, !is_one_zone && set != all, set == all],
                    "{advice}"
                );
            }
        }
    }
}
