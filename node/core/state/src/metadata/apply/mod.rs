//! The effect of each metadata command on the view. Pure: no clock, no randomness, no I/O.
//!
//! Invariant: ids, incarnations and map versions only rise, even when a stream is deleted and
//! created again. A command that is refused, or that was applied before, changes nothing. A stream
//! that serves is UPDATING exactly while it has a reshard or a goal. Must not know the tables, or
//! who proposed a command.

mod calls;
mod modes;
mod moves;
mod nodes;
mod queues;
mod rescale;
mod reshards;
mod security;
mod settings;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use tristream_proto::domain::{Incarnation, StreamName, Timestamp};

use super::command::{Command, Outcome};
use super::view::{Stream, StreamMode, StreamStatus, View};

/// The period for which AWS counts changes of a stream.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The view after a command, `None` when the command changes nothing; or why it is refused.
type Applied = Result<Option<View>, Outcome>;

/// The view after `command`, or `None` when it changes nothing; and the outcome of the command.
/// Does not move `View::applied`, and does not compare `checked_at`: the machine does both.
pub fn apply(view: &View, command: &Command) -> (Option<View>, Outcome) {
    match (carry_out(view, command), command) {
        (Ok(after), _) => (after, Outcome::Done),
        // The late attempt has now arrived, so the next one with its number is of another call.
        (Err(Outcome::Superseded), Command::OfCall { attempt, now, .. }) => {
            (Some(calls::with_ended(view, *attempt, *now)), Outcome::Superseded)
        }
        (Err(refused), _) => (None, refused),
    }
}

fn carry_out(view: &View, command: &Command) -> Applied {
    match command {
        Command::CreateStream {
            name,
            shard_count,
            mode,
            now,
            record_bytes_max,
            tags,
            nodes,
            settings,
        } => {
            let new = streams::NewStream {
                name,
                shard_count: *shard_count,
                mode: *mode,
                now: *now,
                record_bytes_max: *record_bytes_max,
                tags,
                nodes,
                settings,
            };
            streams::create(view, new)
        }
        Command::ActivateStream { name, incarnation } => {
            streams::activate(view, known(view, name, *incarnation)?)
        }
        Command::DeleteStream { name, incarnation } => streams::delete(view, name, *incarnation),
        Command::DeleteUnusedStream { name, incarnation, with_consumers, .. } => {
            streams::delete_unused(view, known(view, name, *incarnation)?, *with_consumers)
        }
        Command::ProvisionUnusedStream { name, incarnation, now, limited, .. } => {
            let stream = known(view, name, *incarnation)?;
            modes::set(view, stream, StreamMode::Provisioned, *now, *limited)
        }
        Command::NoteJob { name, incarnation } => {
            streams::admit_job(known(view, name, *incarnation)?)
        }
        Command::ForgetStream { name, incarnation } => {
            streams::forget(view, known(view, name, *incarnation)?)
        }

        Command::SplitShard { name, incarnation, shard, at, now, while_updating } => {
            let stream = known(view, name, *incarnation)?;
            reshards::split(view, stream, *shard, *at, *now, *while_updating)
        }
        Command::MergeShards { name, incarnation, shard, adjacent, now, while_updating } => {
            let stream = known(view, name, *incarnation)?;
            reshards::merge(view, stream, *shard, *adjacent, *now, *while_updating)
        }
        Command::FinishReshard { name, incarnation, reshard, creation_second } => {
            let stream = known(view, name, *incarnation)?;
            reshards::finish(view, stream, *reshard, *creation_second)
        }
        Command::ExpireShards { name, incarnation, shards } => {
            reshards::expire(view, known(view, name, *incarnation)?, shards)
        }
        Command::Rescale { name, incarnation, map_version, goal, now, limited } => {
            let stream = known(view, name, *incarnation)?;
            rescale::begin(view, stream, *map_version, goal, *now, *limited)
        }
        Command::ReachGoal { name, incarnation } => {
            rescale::reach(view, known(view, name, *incarnation)?)
        }

        Command::SetMode { name, incarnation, mode, now, limited } => {
            modes::set(view, known(view, name, *incarnation)?, *mode, *now, *limited)
        }
        Command::ChangeStream { name, incarnation, change, now, limited } => {
            settings::change(view, known(view, name, *incarnation)?, change, *now, *limited)
        }
        Command::SetCommitment { account, enabled, now } => {
            settings::commit(view, account, *enabled, *now)
        }

        Command::RaiseClusterVersion { to } => {
            let raised = || View { cluster_version: *to, ..view.clone() };
            Ok((*to > view.cluster_version).then(raised))
        }
        Command::Agree { version, settings } => {
            let cluster_version = view.cluster_version.max(*version);
            let after =
                View { cluster_version, shared: Some(Arc::new(settings.clone())), ..view.clone() };
            Ok((after != *view).then_some(after))
        }

        Command::SetArchive { state } => {
            if state.revision == view.archive.as_ref().map_or(0, |it| it.revision) + 1 {
                Ok(Some(View { archive: Some(state.clone()), ..view.clone() }))
            } else {
                Err(invalid("another restore point was written at the same time"))
            }
        }
        Command::ChangeQueue { id, change } => queues::change(view, *id, change),
        Command::MarkStream { name, incarnation, is_of_delivery } => {
            let mut stream = known(view, name, *incarnation)?.clone();
            let before = stream.settings.is_of_delivery.replace(*is_of_delivery);
            Ok((before < Some(*is_of_delivery)).then(|| with(view.clone(), stream)))
        }

        Command::AdmitNode { successor } => nodes::admit(view, successor),
        Command::AddNode { new, zones } => nodes::add(view, new, zones),
        Command::SetHealth { nodes } => Ok(nodes::set_health(view, nodes)),
        Command::SetLeaving { node, is_leaving } => nodes::set_leaving(view, *node, *is_leaving),
        Command::RemoveNode { node } => nodes::remove(view, *node),
        Command::BeginMoves { orders } => Ok(moves::begin(view, orders)),
        Command::FinishMoves { to, groups } => moves::finish(view, *to, groups),
        Command::SetMoveRate { bytes_per_second } => moves::set_rate(view, *bytes_per_second),
        Command::CreateTables { nodes } => Ok(nodes::create_tables(view, nodes)),
        Command::AdoptSecret { replaces, lineage } => {
            security::adopt_secret(view, replaces.as_deref(), lineage)
        }
        Command::Enforce => security::enforce(view),
        Command::EnforceWithTls => security::enforce_with_tls(view),
        Command::ResumeJobs => {
            let resumed = || View { paused_jobs: Arc::default(), ..view.clone() };
            Ok((!view.paused_jobs.is_empty()).then(resumed))
        }
        Command::ChangeAccess { change } => security::change_access(view, change),

        Command::OfCall { attempt, name, now, change } => {
            calls::carry_out_once(view, *attempt, name, *now, change)
        }
        Command::EndAttempts { attempt, now } => Ok(Some(calls::with_ended(view, *attempt, *now))),
    }
}

fn known<'a>(
    view: &'a View,
    name: &StreamName,
    incarnation: Incarnation,
) -> Result<&'a Stream, Outcome> {
    let stream = view.streams.get(name).filter(|stream| stream.incarnation == incarnation);
    stream.map(|stream| &**stream).ok_or(Outcome::NotFound)
}

/// The view with this version of the stream.
fn with(mut view: View, stream: Stream) -> View {
    view.streams.insert(stream.name.clone(), Arc::new(stream));
    view
}

/// The status of a stream that serves: UPDATING while it has a reshard or a goal.
fn serving(stream: &Stream) -> StreamStatus {
    if stream.reshards.is_empty() && stream.goal.is_none() {
        StreamStatus::Active
    } else {
        StreamStatus::Updating
    }
}

/// The times within the last 24 hours, and those in the future: another node's clock may be ahead.
fn recent(times: &[Timestamp], now: Timestamp) -> Vec<Timestamp> {
    times.iter().copied().filter(|&time| now.since(time) < DAY).collect()
}

/// Adds a time, and keeps the last `count_max`.
fn noted(mut times: Vec<Timestamp>, now: Timestamp, count_max: usize) -> Vec<Timestamp> {
    times.push(now);
    let past = times.len().saturating_sub(count_max);
    times.split_off(past)
}

fn invalid(reason: impl ToString) -> Outcome {
    Outcome::Invalid { reason: reason.to_string() }
}

#[cfg(test)]
mod tests;
