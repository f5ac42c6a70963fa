//! Carries out the change of a client's call once, however often the client retries it.

use std::sync::Arc;

use tristream_proto::domain::{StreamName, Timestamp};

use super::{Applied, carry_out};
use crate::metadata::command::{Attempt, Command};
use crate::metadata::view::View;

/// Only a call that succeeds is remembered. The retry of a refused one is decided again.
pub(super) fn carry_out_once(
    view: &View,
    attempt: Attempt,
    name: &StreamName,
    now: Timestamp,
    change: &Command,
) -> Applied {
    if attempt.is_retry && view.recent.call(attempt.call, now).is_some() {
        return Ok(None);
    }

    let open_shards = view.streams.get(name).map_or(0, |stream| stream.map.open().count());
    let mut after = carry_out(view, change)?.unwrap_or_else(|| view.clone());
    Arc::make_mut(&mut after.recent).note_call(attempt.call, now, open_shards);
    Ok(Some(after))
}
