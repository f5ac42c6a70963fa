//! Carries out the change of a client's call once, however often and in whatever order its attempts
//! arrive.

use std::sync::Arc;

use tristream_base::planted;
use tristream_proto::domain::{StreamName, Timestamp};

use super::{Applied, carry_out};
use crate::metadata::command::{Attempt, Command, Outcome};
use crate::metadata::view::View;

/// A call is remembered as done only if it succeeds. The retry of a refused one is decided again.
pub(super) fn carry_out_once(
    view: &View,
    attempt: Attempt,
    name: &StreamName,
    now: Timestamp,
    change: &Command,
) -> Applied {
    let done = view.recent.call(attempt.call, now);
    if attempt.is_retry && done.is_some() {
        return Ok(None);
    }

    if attempt.is_ordered() && !planted!(LateChangeRuns) {
        // Clients can repeat their IDs, so only one first attempt counts as a retry's original.
        if done.is_some_and(|call| call.awaits_first_attempt) {
            let mut after = view.clone();
            Arc::make_mut(&mut after.recent).note_first_attempt(attempt.call);
            return Ok(Some(after));
        }
        if view.recent.is_superseded(attempt, now) {
            return Err(Outcome::Superseded);
        }
    }

    let open_shards = view.streams.get(name).map_or(0, |stream| stream.map.open().count());
    let mut after = carry_out(view, change)?.unwrap_or_else(|| view.clone());
    Arc::make_mut(&mut after.recent).note_call(attempt, now, open_shards);
    Ok(Some(after))
}

pub(super) fn with_ended(view: &View, attempt: Attempt, now: Timestamp) -> View {
    let mut after = view.clone();
    Arc::make_mut(&mut after.recent).note_ended(attempt, now);
    after
}
