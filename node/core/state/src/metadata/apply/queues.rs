//! Creates, changes and deletes queues.

use std::sync::Arc;

use super::settings::{check_readers, set_tags};
use super::{Applied, invalid, known};
use crate::metadata::{Outcome, Queue, QueueChange, StreamMode, StreamStatus, View};

/// The limit for the cluster.
const QUEUES_MAX: usize = 1_000;

pub(super) fn change(view: &View, id: u64, change: &QueueChange) -> Applied {
    let mut queue = match (view.queues.get(&id), change) {
        (Some(queue), _) => Queue::clone(queue),
        (None, QueueChange::Create(new)) => admit(view, new).map(|()| Queue::clone(new))?,
        (None, _) => return Err(Outcome::NotFound),
    };
    match change {
        QueueChange::Create(_) | QueueChange::Delete => {}
        QueueChange::Activate => queue.is_active = true,
        QueueChange::Attributes { visibility_seconds, receives_max } => {
            queue.visibility_seconds = visibility_seconds.unwrap_or(queue.visibility_seconds);
            queue.receives_max = receives_max.or(queue.receives_max).filter(|max| *max > 0);
        }
        QueueChange::Tags { set, remove } => set_tags(&mut queue.tags, set, remove)?,
        QueueChange::Policy { text } => queue.policy.clone_from(text),
    }
    let mut queues = view.queues.clone();
    match change {
        QueueChange::Delete => Arc::make_mut(&mut queues).remove(&id),
        _ => Arc::make_mut(&mut queues).insert(id, Arc::new(queue)),
    };
    Ok((queues.get(&id) != view.queues.get(&id)).then(|| View { queues, ..view.clone() }))
}

fn admit(view: &View, new: &Queue) -> Result<(), Outcome> {
    let stream = known(view, &new.stream, new.incarnation)?;
    if view.queues.values().any(|it| it.name == new.name && it.scope == new.scope) {
        return Err(Outcome::AlreadyExists);
    }
    if stream.mode != StreamMode::OnDemand {
        return Err(invalid("a queue needs a stream in on-demand mode"));
    }
    if !matches!(stream.status, StreamStatus::Active | StreamStatus::Updating) {
        return Err(Outcome::NotActive);
    }
    if view.queues.len() >= QUEUES_MAX {
        return Err(Outcome::ChangeLimit {
            reason: format!("a cluster has at most {QUEUES_MAX} queues"),
        });
    }
    check_readers(view, stream, new.created, "registered consumers and queues")
}
