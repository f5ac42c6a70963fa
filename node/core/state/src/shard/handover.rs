//! The handover of a reshard: what the children of a split or merge get from their parents.
//!
//! Owns the types of the handover, and how an `Inheritance` is divided into log entries. Invariant:
//! an entry in the parent's log seals the parent, so its end is exact. A child accepts no record
//! before an entry in its own log has opened it; that entry is written only after all parents are
//! sealed and the child has received their complete dedupe windows. Each step can be repeated. Must
//! not know who drives the steps.

use bytes::Bytes;
use tristream_proto::domain::{ShardId, Timestamp};

use super::dedupe_window::Rows;
use super::{AppendError, command};

/// A part of a shard's dedupe window: the rows that were added by the entries after `after`, up to
/// `upto`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WindowPart {
    /// The shard that owns the window.
    pub parent: ShardId,
    /// The part begins after this log index of the parent.
    pub after: u64,
    /// The part covers everything up to this log index of the parent.
    pub upto: u64,
    /// The rows, in the format of `dedupe_window`.
    pub rows: Bytes,
    /// The window has more rows, after `upto`.
    pub more: bool,
}

/// How a shard ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// The time of the seal, in seconds. No record arrived in a later second.
    pub closed_second: u64,
    /// The timestamp of the shard's newest record. If the shard has none, that of its parents'
    /// newest record, or zero.
    pub last_arrival: Timestamp,
    /// Log index of the seal. No record lies after it.
    pub end: u64,
}

/// The values with which a child is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// Leading field of its sequence numbers; above that of every parent.
    pub creation_second: u64,
    /// The child's arrival times do not fall below this.
    pub last_arrival: Timestamp,
    /// Each parent, with the log index of its seal.
    pub parents: Vec<(ShardId, u64)>,
}

/// What a child shard receives from its parents in one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inheritance {
    /// Parts of the parents' dedupe windows. Each parent's parts are in order.
    pub parts: Vec<WindowPart>,
    /// Opens the child once it has everything up to its parents' ends.
    pub opening: Option<Opening>,
}

/// A child's progress in inheriting from its parents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// Whether the child is open and accepts records.
    pub opened: bool,
    /// For each parent, the index in the parent's log up to which the child has received the
    /// parent's dedupe window.
    pub upto: Vec<(ShardId, u64)>,
}

/// A part of an inheritance that becomes one entry of the child's log.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    part: Option<WindowPart>,
    opening: Option<Opening>,
}

/// Cuts an inheritance into one step per part, so that each fits into an entry; the opening goes
/// with the last one. Refuses parts that a replica could not decode, so that these never get into
/// the log.
pub fn steps(inheritance: Inheritance) -> Result<Vec<Step>, AppendError> {
    for part in &inheritance.parts {
        Rows::decode(&part.rows).map_err(|error| AppendError::Invalid(error.to_string()))?;
    }
    let parts = inheritance.parts.into_iter();
    let mut steps: Vec<Step> = parts.map(|part| Step { part: Some(part), opening: None }).collect();
    match steps.last_mut() {
        Some(last) => last.opening = inheritance.opening,
        None if inheritance.opening.is_some() => {
            steps.push(Step { part: None, opening: inheritance.opening });
        }
        None => {}
    }
    Ok(steps)
}

impl Step {
    /// Whether this step gives a child anything beyond what it has already `inherited`.
    pub fn brings_news(&self, inherited: &Inherited) -> bool {
        let has = |part: &WindowPart| {
            inherited.upto.iter().any(|(id, upto)| *id == part.parent && *upto >= part.upto)
        };
        !inherited.opened
            && (self.opening.is_some() || self.part.as_ref().is_some_and(|part| !has(part)))
    }

    /// The command; `Invalid` when no entry can hold it.
    pub fn command(&self) -> Result<Bytes, AppendError> {
        command::inherit(self.part.as_slice(), self.opening.as_ref())
            .map_err(|error| AppendError::Invalid(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::dedupe_window::DedupeWindow;

    fn part(parent: u32, upto: u64) -> WindowPart {
        let rows = DedupeWindow::default().encode();
        WindowPart { parent: ShardId::from(parent), after: 0, upto, rows, more: false }
    }

    fn opening() -> Option<Opening> {
        Some(Opening { creation_second: 9, last_arrival: Timestamp(8), parents: vec![] })
    }

    #[test]
    fn the_opening_goes_with_the_last_part_or_alone() {
        let whole = Inheritance { parts: vec![part(3, 5), part(4, 6)], opening: opening() };
        let expected = vec![
            Step { part: Some(part(3, 5)), opening: None },
            Step { part: Some(part(4, 6)), opening: opening() },
        ];
        assert_eq!(steps(whole), Ok(expected));
        let alone = Inheritance { parts: vec![], opening: opening() };
        assert_eq!(steps(alone), Ok(vec![Step { part: None, opening: opening() }]));
        assert_eq!(steps(Inheritance::default()), Ok(vec![]));
    }

    #[test]
    fn what_a_child_has_is_no_news_but_an_opening_always_is() {
        let has = Inherited { opened: false, upto: vec![(ShardId::from(3), 5)] };
        let news = |part| Step { part: Some(part), opening: None }.brings_news(&has);
        assert!(!news(part(3, 5)));
        assert!(news(part(3, 6)));
        assert!(news(part(4, 1)));
        assert!(Step { part: Some(part(3, 5)), opening: opening() }.brings_news(&has));
    }

    #[test]
    fn rows_that_nobody_can_read_never_get_into_the_log() {
        let bad = WindowPart { rows: Bytes::from_static(&[9]), ..part(3, 5) };
        let refused = steps(Inheritance { parts: vec![part(3, 4), bad], opening: None });
        assert!(matches!(refused, Err(AppendError::Invalid(_))), "{refused:?}");
    }
}
