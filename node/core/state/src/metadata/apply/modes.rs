//! Changes a stream's mode (provisioned or on demand). Its shards stay as they are.

use tristream_proto::domain::Timestamp;

use super::{Applied, noted, recent, with};
use crate::metadata::command::Outcome;
use crate::metadata::settings::Distribution;
use crate::metadata::view::{Stream, StreamMode, StreamStatus, View};

/// How many changes of the mode a stream may have within 24 hours.
pub(super) const MODE_CHANGES_MAX: usize = 2;

pub(super) fn set(
    view: &View,
    stream: &Stream,
    mode: StreamMode,
    now: Timestamp,
    limited: bool,
) -> Applied {
    let serves = matches!(stream.status, StreamStatus::Active | StreamStatus::Updating);
    // Terraform sets the mode that is set already, which must succeed
    // (docs/reference/kinesis-api.md).
    if serves && stream.mode == mode {
        return Ok(None);
    }
    if stream.status != StreamStatus::Active || view.queues_of(&stream.name).next().is_some() {
        return Err(Outcome::NotActive);
    }
    let changed = recent(&stream.mode_changed, now);
    if limited && changed.len() >= MODE_CHANGES_MAX {
        let reason = format!(
            "UpdateStreamMode cannot change the mode of a stream more than {MODE_CHANGES_MAX} \
             times in a rolling 24-hour period. Stream: {}",
            stream.name
        );
        return Err(Outcome::ChangeLimit { reason });
    }
    let mode_changed = noted(changed, now, MODE_CHANGES_MAX);
    let mut after = Stream { mode, mode_changed, ..stream.clone() };
    if mode == StreamMode::Provisioned {
        // Both are of streams on demand only.
        after.settings.distribution = Distribution::UserPartitionKey;
        after.settings.warm_mib_per_second = None;
    }
    Ok(Some(with(view.clone(), after)))
}
