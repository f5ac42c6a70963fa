//! Decides whether the lines of a file have been sent already. **Content decides:** no name,
//! inode or time makes the agent skip bytes that differ. They only help to tell whether equal
//! content has moved or was written again. In doubt a file is sent: a repeat is better than a loss.
//!
//! 1. **A file that still has what was seen of it is read on,** whatever its name and its times
//!    are. So `touch` changes nothing, and nor does a program that writes the same bytes again,
//!    unless a poll has seen the file truncated.
//! 2. **Otherwise its content is gone,** and so is that of a file which is deleted or has left its
//!    directory. Gone content passes its position to *one* unread file that has what was read:
//!    [`judge`] says which may, and [`Merit`] which of them does. The content of a gzip file is
//!    what it decompresses to, and each of its members can take a position of its own.
//! 3. **Every other file is sent from its start,** also if it equals one that is still there. Such
//!    a copy first waits until it has not changed for 5 s, in case its original is about to go.
//!    Only `NAME.gz` and `NAME` are one log: the one that comes second waits for as long as the
//!    other has all of its content. If both come at once, the archive waits.
//!
//! A job may write the same lines after each rotation of its log, say `app.log`. A gone *rotation*
//! such as `app.log.2.gz` then *recurs*: the log has its content now, or the log has changed, and a
//! new `app.log.1` begins like the log and has that content. An equal file may be a later rotation,
//! so only its own archive continues it.
//!
//! Content is compared by its [`Fingerprint`]. The reference says which files outside the pattern
//! are looked at, and what is skipped at the first start.

mod fingerprint;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::io;
use std::path::Path;

pub(crate) use self::fingerprint::{
    Digest, Fingerprint, MARK_BYTES, Mark, OPENING_BYTES_MAX, Relation,
};
use crate::names;
use crate::source::Source;

/// How long gone content is *recent*, from the poll that has noticed it.
pub(crate) const RECENT_MILLIS: u64 = 60_000;

/// What has become of the file that had some content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Cause {
    /// It is still there, and a poll has found it shorter or with other bytes.
    Truncated,
    /// It is deleted or out of its directory, and a file that is new to the agent has its path.
    Replaced,
    /// It is deleted or out of its directory, and no new file has its path.
    Vanished,
}

/// Content that is gone.
pub(crate) struct Gone<'a> {
    pub(crate) path: &'a Path,
    pub(crate) cause: Cause,
    /// All that was seen of it, and the part of that which was read.
    pub(crate) seen: &'a Fingerprint,
    pub(crate) read: Fingerprint,
    /// The longest copy that was compared with it. It may have grown beyond that copy before it
    /// went.
    pub(crate) copied: Option<Fingerprint>,
    pub(crate) is_archive: bool,
    pub(crate) is_recent: bool,
    /// Its file was neither seen to be deleted nor truncated, so it may be somewhere else.
    pub(crate) may_exist: bool,
    /// The agent has that file open, and can read the rest there.
    pub(crate) is_readable: bool,
    /// No later file with its path has been read.
    pub(crate) is_latest: bool,
    /// It is a rotation, and its log has had the same content once more.
    pub(crate) recurs: bool,
    /// Its last line was sent without a line ending.
    pub(crate) ends_within_line: bool,
}

/// An unread file, or an archive from one of its members on.
pub(crate) struct Candidate<'a> {
    pub(crate) path: &'a Path,
    pub(crate) content: &'a mut dyn Source,
    pub(crate) is_archive: bool,
    /// It has the inode, or the exact modification time, that the gone content had. An inode
    /// includes its time of creation, so a number that is used again does not count.
    pub(crate) has_same_inode: bool,
    pub(crate) has_same_time: bool,
    /// It is an archive of several members, and one of them ends where the gone content would.
    pub(crate) is_joined: bool,
    /// It has changed in the last 5 s, and was found in the last minute.
    pub(crate) may_grow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The candidate begins with so many bytes of the gone content. Those of them that were read
    /// are not sent again.
    Continues {
        shared: u64,
    },
    /// It may be getting that content, so it is not read yet.
    Undecided,
    Distinct,
}

/// Whether a candidate may take the position of gone content. A *header* is the first line, or
/// `header_lines` of them.
pub(crate) fn judge(
    gone: &Gone,
    candidate: &mut Candidate,
    header_lines: usize,
) -> io::Result<Verdict> {
    if !can_have_moved(gone, candidate) {
        return Ok(Verdict::Distinct);
    }

    let is_truncated = gone.cause == Cause::Truncated;
    let is_rewritten = is_truncated && candidate.has_same_inode;
    // That includes the same name, and names such as `app.log.1` and `app-1.log` for `app.log`.
    let has_related_name =
        names::is_named_after(candidate.path, gone.path) || shows_origin(gone, candidate);
    // `copytruncate` finishes its copy before it truncates.
    let is_finished_copy = is_truncated && !is_rewritten;
    let may_catch_up = candidate.may_grow && has_related_name && !is_finished_copy;

    let relation = gone.seen.relate(candidate.content)?;
    match relation {
        Relation::Shorter if may_catch_up => return Ok(Verdict::Undecided),
        // A program that crashes at each start writes the same lines again. `rsync --inplace`
        // writes them too, and then more.
        Relation::Same if is_rewritten && may_catch_up => return Ok(Verdict::Undecided),
        Relation::Same if is_rewritten => return Ok(Verdict::Distinct),
        _ => {}
    }

    let Some(shared) = shared_bytes(gone, relation, candidate)? else {
        return Ok(Verdict::Distinct);
    };
    if is_more_than_header(candidate.content, shared, header_lines)? {
        return Ok(Verdict::Continues { shared });
    }

    // Many logs begin with the same header, so that alone needs a second sign.
    let is_still_elsewhere = gone.is_readable && gone.may_exist;
    let would_begin_within_line = gone.ends_within_line && candidate.content.length() > shared;
    let is_doubtful = is_rewritten
        || is_still_elsewhere
        || would_begin_within_line
        || relation == Relation::Unrelated;

    if has_related_name && !is_doubtful {
        Ok(Verdict::Continues { shared })
    } else {
        Ok(Verdict::Distinct)
    }
}

/// Whether equal content would mean that it has moved, and not that it was written again.
pub(crate) fn can_have_moved(gone: &Gone, candidate: &Candidate) -> bool {
    let has_returned = candidate.has_same_inode && gone.cause != Cause::Truncated;
    let is_compressed = candidate.is_archive && !gone.is_archive;
    let is_its_archive =
        is_compressed && (candidate.has_same_time || names::are_twins(candidate.path, gone.path));
    let is_in_place = candidate.has_same_inode || candidate.path == gone.path;

    if has_returned {
        true
    } else if gone.recurs && !is_its_archive && !candidate.is_joined {
        // logrotate has deleted the oldest of some equal files.
        false
    } else if !gone.is_recent {
        // logrotate may compress a file days after it has left the pattern.
        is_compressed && gone.may_exist
    } else if is_in_place {
        gone.is_latest
    } else if gone.cause == Cause::Vanished {
        // In a spool directory, a new file may well equal one that was just deleted.
        is_compressed || shows_origin(gone, candidate)
    } else {
        true
    }
}

/// Whether anything but its content says that the candidate was made from the gone file.
fn shows_origin(gone: &Gone, candidate: &Candidate) -> bool {
    // `app.log` is kept in `app.log.1` and in `app.log.gz`, but not in `app-1.log`. A `.gz` counts
    // in neither name.
    let keeps_name = names::keeps_name(candidate.path, gone.path);
    if candidate.is_archive {
        keeps_name || candidate.has_same_time || candidate.is_joined
    } else {
        let is_beside = candidate.path.parent() == gone.path.parent();
        let has_ending = candidate.path.file_name() != gone.path.file_name();
        (keeps_name && (is_beside || has_ending)) || candidate.has_same_inode
    }
}

/// How many bytes of the gone content the candidate has, unless it lacks some that were read.
/// `relation` is that to all that was seen.
fn shared_bytes(
    gone: &Gone,
    relation: Relation,
    candidate: &mut Candidate,
) -> io::Result<Option<u64>> {
    if relation.has_all() {
        return Ok(Some(gone.seen.length()));
    } else if gone.is_readable {
        // The candidate lacks bytes that the agent can still read in the gone file.
        return Ok(None);
    }

    // A candidate that was seen to be a copy may lack some of the read bytes. It then sends
    // nothing, and the gone content can still have a successor.
    if let Some(copied) = &gone.copied
        && !candidate.has_same_inode
        && candidate.path != gone.path
        && copied.relate(candidate.content)? == Relation::Same
    {
        return Ok(Some(copied.length()));
    }

    let has_read_part = gone.read.length() > 0 && gone.read.relate(candidate.content)?.has_all();
    Ok(has_read_part.then_some(gone.read.length()))
}

/// Whether the first bytes of some content have a whole line after the header, or fill 4 KiB.
pub(crate) fn is_more_than_header(
    content: &mut dyn Source,
    bytes: u64,
    header_lines: usize,
) -> io::Result<bool> {
    if bytes >= OPENING_BYTES_MAX {
        return Ok(true);
    }
    let lines = memchr::memchr_iter(b'\n', &content.read(0..bytes)?).count();
    Ok(lines > header_lines.max(1))
}

/// Pairs of gone content and a candidate that continues it are chosen from the greatest merit
/// down, and the first field that differs decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Merit {
    /// The bytes that the candidate would not send.
    pub(crate) skipped: u64,
    pub(crate) shared: u64,
    /// The candidate has not been deleted itself.
    pub(crate) is_present: bool,
    /// The candidate is outside the pattern, and nothing else would make the agent read it.
    pub(crate) is_last_chance: bool,
    /// It is another file under the path of the gone one, or a new archive of a plain file.
    pub(crate) is_heir: bool,
    /// It has no more than the shared bytes.
    pub(crate) is_exact: bool,
    pub(crate) has_same_inode: bool,
    pub(crate) has_same_time: bool,
    pub(crate) keeps_name: bool,
    pub(crate) is_named_after: bool,
    /// The oldest comes first.
    pub(crate) rank: Reverse<u64>,
}
