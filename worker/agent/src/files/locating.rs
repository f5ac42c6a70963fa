//! Finds out where each known file is, and which content is gone.
//!
//! Invariant: afterward, every followed file can be read, and has what was seen of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{Files, Scan};
use crate::cursor::{Departure, Rank, Role};
use crate::identity::Cause;
use crate::inode::{Inode, Stamp};
use crate::names;
use crate::tail::{Presence, Tail};

/// How long a file without a writer is still followed after it left the listing and last grew.
const LINGER_MILLIS: u64 = 30_000;
/// Files that are remembered after that, in case they return.
const DEPARTED_MAX: usize = 1024;

/// What the files that were known before a scan say about one that leaves.
struct Surroundings {
    inodes: BTreeSet<Inode>,
    /// The last of the names that differ only in their dates.
    latest: BTreeMap<PathBuf, String>,
}

impl Files {
    pub(super) fn locate(&mut self, scan: &mut Scan) {
        let mut surroundings = None;
        for rank in Vec::from_iter(self.tails.keys().copied()) {
            let Some(tail) = self.tails.get_mut(&rank) else { continue };
            let as_log = tail.rotated.is_none().then(|| (tail.path.clone(), tail.cursor.stamp));
            if tail.presence == Presence::Truncated {
                // It is ended below.
            } else if let Some(entry) = self.listing.files.get(&tail.cursor.inode) {
                let has_entered = tail.cursor.role == Role::Ignored && entry.log.is_none();
                if has_entered {
                    self.tails.remove(&rank);
                    continue;
                }

                let former = PathBuf::from(&tail.cursor.name);
                let was_current = tail.rotated.is_none();
                tail.move_to(&entry.path, scan.now);
                if was_current && tail.rotated.is_some() && entry.log.is_some() {
                    scan.gaps.add(former, Some(&entry.path), entry.stamp, self.scanned);
                }
                self.observe(rank, entry.stamp, scan.now);
            } else {
                let surroundings = surroundings.get_or_insert_with(|| self.surroundings());
                self.locate_unlisted(rank, surroundings, scan);
            }

            if self.tails.get(&rank).is_some_and(|tail| tail.presence == Presence::Truncated) {
                self.end_truncated(rank, scan);
            }

            if let Some((path, stamp)) = as_log
                && let Some(cursor) = self.cursor(rank)
                && (cursor.stamp != stamp || cursor.is_rotated || cursor.departure.is_some())
            {
                scan.changed_logs.push((path, cursor.seen.clone()));
            }
        }
    }

    fn locate_unlisted(&mut self, rank: Rank, surroundings: &Surroundings, scan: &mut Scan) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        let inode = tail.cursor.inode;
        let name = PathBuf::from(&tail.cursor.name);
        let was_current = tail.rotated.is_none() && !tail.cursor.is_archive();

        let was_in_directory =
            matches!(tail.presence, Presence::Listed | Presence::Unlisted { .. });
        if was_in_directory
            && !inode.is_at(&tail.path)
            && let Some((path, _)) = scan.directories.beside(&tail.path).get(&inode)
        {
            tail.path.clone_from(path);
        }

        let is_in_directory = inode.is_at(&tail.path);
        if was_in_directory && is_in_directory {
            tail.presence = Presence::Unlisted { since: tail.left().unwrap_or(scan.now) };
        } else if was_in_directory {
            let is_new = |file: std::fs::Metadata| !surroundings.inodes.contains(&Inode::of(&file));
            let cause =
                if name.metadata().is_ok_and(is_new) { Cause::Replaced } else { Cause::Vanished };
            tail.presence = Presence::Gone(Departure {
                since: scan.now,
                cause,
                may_exist: !tail.is_deleted(),
                was_current: was_current && !surroundings.supersedes(&name, cause),
                is_reported: false,
            });
            scan.gone.insert(rank);
        }

        let stamp = tail.file().and_then(|file| file.metadata()).map(|file| Stamp::of(&file));
        if was_current {
            let new_name = is_in_directory.then_some(&*tail.path);
            let last = *stamp.as_ref().unwrap_or(&tail.cursor.stamp);
            scan.gaps.add(name, new_name, last, self.scanned);
        }
        tail.rotate(scan.now);

        match (stamp, tail.presence) {
            (Ok(stamp), _) => self.observe(rank, stamp, scan.now),
            (Err(_), Presence::Gone(departure)) => self.depart(rank, departure),
            (Err(_), Presence::Succeeded { .. }) => _ = self.tails.remove(&rank),
            (Err(error), _) => self.fail(rank, &error),
        }
    }

    fn end_truncated(&mut self, rank: Rank, scan: &mut Scan) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        if self.terms.header_lines > 0 && tail.cursor.header.is_none() && tail.rotated.is_none() {
            tail.cursor.header = Some(tail.cursor.first_line());
        }

        let departure = Departure {
            since: scan.now,
            cause: Cause::Truncated,
            may_exist: false,
            was_current: tail.rotated.is_none(),
            is_reported: false,
        };
        self.depart(rank, departure);
        scan.gone.insert(rank);
        self.is_stale = true;
    }

    /// Stops following a file, and remembers it.
    fn depart(&mut self, rank: Rank, departure: Departure) {
        let Some(Tail { mut cursor, .. }) = self.tails.remove(&rank) else { return };
        cursor.departure = Some(departure);
        self.departed.insert(rank, cursor);
        self.touched.insert(rank);
    }

    fn surroundings(&self) -> Surroundings {
        let mut latest = BTreeMap::<PathBuf, String>::new();
        for name in self.cursors().map(|cursor| &cursor.name) {
            if let Some(undated) = names::undated(name.as_ref()) {
                let known = latest.entry(undated).or_default();
                if name > known {
                    known.clone_from(name);
                }
            }
        }
        Surroundings { inodes: self.tails.values().map(|it| it.cursor.inode).collect(), latest }
    }

    /// Stops following the files that have left the listing and are finished, and forgets what can
    /// no longer return.
    pub(super) fn forget(&mut self, now: u64) {
        let mut finished = Vec::new();
        for (rank, tail) in &mut self.tails {
            let Some(left) = tail.left() else { continue };
            let is_lingering = now < left.max(tail.changed) + LINGER_MILLIS;
            let is_needed = is_lingering || self.active.contains(rank);
            if !is_needed && !tail.has_writer(&mut self.patience.writers, now) {
                finished.push((*rank, tail.presence));
            }
        }

        for (rank, presence) in finished {
            match presence {
                Presence::Gone(departure) => self.depart(rank, departure),
                Presence::Succeeded { .. } => _ = self.tails.remove(&rank),
                _ => self.depart(rank, Departure::UNFOLLOWED),
            }
        }

        let mut kept = 0;
        for rank in Vec::from_iter(self.departed.keys().rev().copied()) {
            let cursor = &self.departed[&rank];
            let Some(departure) = cursor.departure else { continue };
            let may_return = departure.may_exist && !cursor.is_empty() && kept < DEPARTED_MAX;
            if departure.is_recent(now) || !departure.is_reported {
                continue;
            } else if may_return {
                kept += 1;
            } else {
                self.departed.remove(&rank);
                self.touched.insert(rank);
            }
        }
    }
}

impl Surroundings {
    /// Whether the name of a file that has vanished shows that its log has moved on to another one.
    fn supersedes(&self, name: &Path, cause: Cause) -> bool {
        let text = name.to_string_lossy();
        let mut logs = names::unrotated(&text).map(PathBuf::from).chain(names::unnumbered(name));
        let is_rotation = logs.any(|log| log.is_file());
        let latest = names::undated(name).and_then(|undated| self.latest.get(&undated));
        let has_later_date = latest.is_some_and(|latest| **latest > *text);
        is_rotation || (has_later_date && cause == Cause::Vanished)
    }
}
