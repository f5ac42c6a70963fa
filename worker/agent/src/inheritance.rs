//! Lets a flow continue where a vanished one has stopped, so that a changed pattern neither skips
//! nor repeats a file.
//!
//! A flow has vanished if its checkpoint is in the state directory, but it is not configured.
//! Invariants: only flows with the same destination inherit from each other. The cursors of the
//! vanished flow stay in its checkpoint, because it may return in the next run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::bail;
use prometheus_client::metrics::counter::Counter;

use crate::cursor::{Cursor, Departure, Rank};
use crate::inode::Inode;
use crate::listing::Listing;
use crate::names::unrotated;
use crate::state::{Directory, Owner, State};
use crate::{config, notice};

/// The checkpoint of a flow that is not configured.
pub(crate) struct Vanished {
    pub(crate) path: PathBuf,
    pub(crate) state: State,
}

impl Vanished {
    /// Those of a state directory, in the order of their last runs.
    pub(crate) fn all(directory: &Directory, flows: &[config::Flow]) -> Vec<Vanished> {
        let configured = Vec::from_iter(flows.iter().map(|flow| directory.file(&flow.name())));
        let mut all = Vec::new();
        for path in directory.checkpoints().into_iter().filter(|it| !configured.contains(it)) {
            match State::load(&path) {
                Ok(state) => all.extend(state.map(|state| Vanished { path, state })),
                Err(error) => notice(format!("no flow inherits a checkpoint: {error:#}")),
            }
        }
        all.sort_by_key(|it| it.state.owner.as_ref().map(|owner| owner.started));
        all
    }

    /// The vanished flow, if it had the destination of this one.
    pub(crate) fn owner_like(&self, flow: &config::Flow) -> Option<&Owner> {
        self.state.owner.as_ref().filter(|it| it.destination == flow.destination.to_string())
    }
}

/// Adds what the vanished flows know of this flow's files to its state, if they have run since it
/// last did. Returns the files that their patterns match, unless there is nothing to inherit.
pub(crate) fn inherit(
    state: &mut State,
    is_new: bool,
    flow: &config::Flow,
    vanished: &[Vanished],
    now: u64,
) -> anyhow::Result<Option<Listing>> {
    let last_run = state.owner.as_ref().map(|owner| owner.started);
    let is_later = |owner: &&Owner| last_run.is_none_or(|time| owner.started > time);
    let later = vanished.iter().filter_map(|it| Some((it, it.owner_like(flow).filter(is_later)?)));
    let later = Vec::from_iter(later);
    let anonymous = Vec::from_iter(vanished.iter().filter(|it| is_new && it.state.owner.is_none()));
    if later.is_empty() && anonymous.is_empty() {
        return Ok(None);
    }

    let own = list(flow.globs.clone(), now);
    let shares_files = |earlier: &State| earlier.cursors.values().any(|it| is_followed(it, &own));
    let mut globs = Vec::new();
    for (earlier, owner) in later {
        let theirs = list(owner.globs.clone(), now);
        let is_common = |inode: &Inode| theirs.has_matched(*inode) && own.has_matched(*inode);
        if shares_files(&earlier.state) || theirs.files.keys().any(is_common) {
            notice(format!("{} continues where {} has stopped", flow.name(), owner.globs[0]));
            adopt(state, &earlier.state, &own);
            globs.extend(owner.globs.clone());
        }
    }

    if !globs.is_empty() {
        return Ok(Some(list(globs, now)));
    }
    if let Some(earlier) = anonymous.iter().find(|it| shares_files(&it.state)) {
        bail!(
            "nothing was sent: an earlier release has read files of the new flow {}, for a \
             destination that is not known. To continue that flow, name its pattern in \
             formerFilePattern or --former-file-pattern. To start anew, delete {}",
            flow.name(),
            earlier.path.display()
        );
    }
    Ok(None)
}

/// Copies the cursors of an earlier flow. Those of other files are only remembered.
fn adopt(state: &mut State, earlier: &State, own: &Listing) {
    let key = |cursor: &Cursor| (cursor.inode, cursor.is_truncated());
    let known: BTreeMap<(Inode, bool), Rank> =
        state.cursors.iter().map(|(rank, cursor)| (key(cursor), *rank)).collect();
    let next = state.cursors.keys().next_back().map_or(0, |last| last + 1);

    for (rank, cursor) in (next..).zip(earlier.cursors.values()) {
        if let Some(outdated) = known.get(&key(cursor)) {
            state.cursors.remove(outdated);
        }
        let mut cursor = cursor.clone();
        if !is_followed(&cursor, own) {
            cursor.departure.get_or_insert(Departure::UNFOLLOWED);
        }
        state.cursors.insert(rank, cursor);
    }
    state.succeed(earlier);
}

/// Whether a flow with these files has the file of a cursor, or had it before a rotation.
fn is_followed(cursor: &Cursor, own: &Listing) -> bool {
    let mut names = unrotated(&cursor.name).chain([cursor.name.as_str()]);
    own.has_matched(cursor.inode) || names.any(|name| own.matches(Path::new(name)))
}

fn list(globs: Vec<String>, now: u64) -> Listing {
    let mut listing = Listing::new(globs, Counter::default());
    listing.list(now);
    listing
}
