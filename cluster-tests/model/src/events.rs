//! Collects the events that `observe!` shows on this thread, in one total order.

use std::any::Any;
use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use tristream_control::reshard::checked::{Call, Response};
use tristream_log::EntryId;
use tristream_proto::domain::{GroupId, NodeId, SequenceNumber, ShardId, StreamName};
use tristream_proto::planted;
use tristream_state::metadata;
use tristream_state::shard::checked;

pub(crate) enum Event {
    /// A replica has applied an entry. Raft's own have no command.
    Applied(GroupId, EntryId, Option<(Bytes, Outcome)>),
    Shard(GroupId, checked::Event),
    Called(NodeId, Call),
    Responded(NodeId, Call, Response),
    /// The consumer got a record of a shard, or else its end.
    Read(StreamName, ShardId, Option<SequenceNumber>),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = match self {
            Event::Applied(group, at, entry) => {
                let outcome = entry.as_ref().map(|it| &it.1);
                format!("group {group} applies entry {} with the outcome {outcome:?}", at.index)
            }
            Event::Shard(group, checked::Event::Proposed(term, node, command)) => {
                let command = checked::outline(command).map_err(|_| fmt::Error)?;
                format!("node {node} proposes {command:?} to group {group} in term {term}")
            }
            Event::Shard(group, event) => format!("group {group} reports {event:?}"),
            Event::Called(node, call) => format!("node {node} calls {call:?}"),
            Event::Responded(node, _, response) => format!("node {node} gets {response:?}"),
            Event::Read(_, _, Some(number)) => format!("the consumer gets record {number}"),
            Event::Read(_, shard, None) => format!("the consumer reaches the end of {shard}"),
        };
        write!(f, "{words:.300}")
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    Metadata(metadata::Outcome),
    Shard(checked::Outcome),
}

thread_local! {
    static EVENTS: RefCell<Vec<Event>> = const { RefCell::new(Vec::new()) };
}

/// Records the events of this thread until [`validate`](crate::validate) is called.
pub fn record_events() {
    planted::set_observer(Some(|parts| {
        EVENTS.with_borrow_mut(|events| events.extend(event(parts)))
    }));
}

pub(crate) fn take() -> Vec<Event> {
    planted::set_observer(None);
    EVENTS.take()
}

/// `None` for the entries of the tables.
fn event(parts: &[&dyn Any]) -> Option<Event> {
    fn part<T: Clone + 'static>(part: &dyn Any) -> Option<T> {
        part.downcast_ref().cloned()
    }
    let first = parts[0];
    if let Some((group, at, command)) = part(first) {
        let of_shard = part(parts[1]).map(|reply: checked::Reply| Outcome::Shard(reply.outcome));
        let outcome = of_shard.or_else(|| part(parts[1]).map(Outcome::Metadata))?;
        return Some(Event::Applied(group, at, Some((command, outcome))));
    }
    if let Some((group, at)) = part(first) {
        return (group != GroupId::TABLES).then_some(Event::Applied(group, at, None));
    }
    let event = part(first)
        .map(|(group, event)| Event::Shard(group, event))
        .or_else(|| part(first).map(|(node, call)| Event::Called(node, call)))
        .or_else(|| part(first).map(|(node, call, it)| Event::Responded(node, call, it)))
        .or_else(|| part(first).map(|(stream, shard, it)| Event::Read(stream, shard, it)));
    Some(event.expect("every use of `observe!` has a variant of `Event`"))
}
