//! Deliveries and mappings, as `status` and `group show` print them.
//!
//! Invariant: text that a destination or a function wrote cannot control the terminal.

use tristream_client::wire::{GroupLag, JobStatus};
use tristream_proto::domain::Timestamp;

use super::show::highest_lag;
use crate::screen::{Colours, harmless};
use crate::when;

/// The state of a group's job, its counts, and what is wrong. Nothing if it has no job.
pub(crate) fn lines(group: &GroupLag, colours: Colours) -> Vec<String> {
    let Some(JobStatus { kind, target, state, report: Some(report), .. }) = &group.job else {
        return Vec::new();
    };
    let age = |time| when::lasting(when::now().since(Timestamp(time)).as_secs());
    let is_well = matches!(state.as_str(), "running" | "disabled");
    let state = if is_well { state.clone() } else { colours.bad(&harmless(state)) };
    let head = harmless(&format!("{kind} {} of {} to {target}", group.name, group.stream));
    let mut lines = vec![
        format!("{head}: {state}, lag {}", highest_lag(group)),
        format!(
            "  {} delivered, {} set aside, {} filtered, {} discarded",
            report.delivered, report.set_aside, report.filtered, report.discarded
        ),
    ];
    if let Some(record) = &report.blocking {
        let time = age(record.since_ms);
        let shard = &record.shard;
        let number = &record.sequence_number;
        lines.push(harmless(&format!("  blocked for {time} in {shard} at {number}")));
    }
    if let Some(error) = &report.last_error {
        let time = age(error.time_ms);
        let message = error.message.replace('\n', " ");
        lines.push(harmless(&format!("  last error, {time} ago: {}: {message}", error.code)));
    }
    // Records are removed some time after they expire, so the lag can exceed the retention period.
    if group.lag_ms.is_some_and(|lag| lag > 0 && lag >= group.retention_ms / 100 * 99) {
        lines.push(colours.bad("  records are expiring unread: increase the stream's retention"));
    }
    lines
}

/// The warning about a job that cannot run.
pub(super) fn failure(group: &GroupLag) -> Option<String> {
    let job = group.job.as_ref().filter(|job| job.state == "failing")?;
    let why = &job.report.as_ref()?.last_error.as_ref()?.message;
    Some(harmless(&format!("WARNING: {} is failing: {}", group.name, why.replace('\n', " "))))
}
