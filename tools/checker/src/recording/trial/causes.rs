//! Explains a gap or a wrong order by the calls of the consumer.
//!
//! Invariant: a cause is named only together with the call that shows it.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Included};

use super::mistakes::Kind;
use super::testimony::{Begin, End, Page, Read, ReadCall, Testimony};
use super::{Court, Instance};
use crate::history::{Name, Position};

const AVOID_LATEST: &str = "Resume at the first unfinished record, and begin a child shard at \
                            TRIM_HORIZON. An iterator at LATEST skips what has arrived meanwhile.";

/// A mistake, and what shows it.
pub(super) struct Cause {
    /// `None` if the call shows where it happened, but not which mistake it is.
    pub(super) kind: Option<Kind>,
    evidence: String,
    remedy: Option<&'static str>,
}

impl Cause {
    fn new(kind: Option<Kind>, call: &ReadCall) -> Cause {
        Cause { kind, evidence: call.to_string(), remedy: None }
    }

    fn of_opening(call: &ReadCall) -> Cause {
        let remedy = (call.begin() == Some(Begin::Latest)).then_some(AVOID_LATEST);
        Cause { remedy, ..Cause::new(Some(Kind::Skipped), call) }
    }
}

impl Instance {
    pub(super) fn because_of(mut self, cause: Option<Cause>) -> Instance {
        if let Some(Cause { evidence, remedy, .. }) = cause {
            self.what = format!("{}; {evidence}", self.what);
            self.remedy = remedy;
        }
        self
    }
}

impl Testimony {
    /// Why the record at this position was not processed. `done` has those that were.
    pub(super) fn why_missing(&self, at: Position, done: &BTreeSet<Position>) -> Option<Cause> {
        match self.reads.deliveries(at).next_back() {
            Some(delivery) => Some(self.why_left(at, delivery, done)),
            None => self.why_withheld(at),
        }
    }

    /// The consumer got the record in `delivery`, and never again.
    fn why_left(&self, at: Position, delivery: &ReadCall, done: &BTreeSet<Position>) -> Cause {
        let is_last = delivery.page().is_some_and(|page| page.is_last);
        let is_untouched =
            delivery.records().is_some_and(|all| done.range(all.clone()).next().is_none());
        if is_last && is_untouched {
            return Cause::new(Some(Kind::IgnoredLastPage), delivery);
        }

        let unexplained = Cause::new(None, delivery);
        let Some(end) = self.runs[delivery.caller.run].end else { return unexplained };
        let is_successor = |call: &&ReadCall| {
            call.caller.call > delivery.caller.call && call.caller.run != delivery.caller.run
        };
        let mut successors = self.reads.of_shard(at.shard).filter(is_successor);
        let opening = successors.find(|call| call.begin().is_some());
        let save = self.first_save_over(at);

        // If nobody has opened the shard again, only a table shows the position.
        let Some(shown) = opening.or(save) else { return unexplained };
        let saved = match (&shown.read, shown.begin()) {
            (Read::Saved { at: saved, .. }, _) => Included(*saved),
            (_, Some(Begin::After(number))) if number >= at.number => {
                Included(Position { number, ..at })
            }
            (_, Some(Begin::At(number))) if number > at.number => {
                Excluded(Position { number, ..at })
            }
            (_, Some(Begin::Latest)) => return Cause::of_opening(shown),
            _ => return unexplained,
        };

        // If later work was done, the position was not ahead of the work: the record was left out.
        if done.range((Included(at), saved)).next().is_some() {
            return unexplained;
        }
        let kind = if end == End::Killed { Kind::CheckpointBeforeWork } else { Kind::SavedFetched };
        Cause::new(Some(kind), save.unwrap_or(shown))
    }

    fn first_save_over(&self, record: Position) -> Option<&ReadCall> {
        self.reads.calls().iter().find(|call| {
            matches!(call.read, Read::Saved { at, .. } if at.shard == record.shard && at >= record)
        })
    }

    /// No call has delivered the record.
    fn why_withheld(&self, at: Position) -> Option<Cause> {
        let calls = self.reads.of_shard(at.shard);
        let is_beyond = |call: &ReadCall| call.records().is_some_and(|all| *all.start() > at);
        let before = Vec::from_iter(calls.clone().take_while(|call| !is_beyond(call)));
        let opening = before.iter().rfind(|call| call.begin().is_some());

        let has_jumped = before.len() < calls.count();
        let is_at_latest = opening.is_some_and(|call| call.begin() == Some(Begin::Latest));
        if has_jumped || is_at_latest {
            return opening.map(|call| Cause::of_opening(call));
        }

        if let Some(last) = before.last().filter(|call| call.page().is_some_and(Page::is_hollow)) {
            return Some(Cause::new(Some(Kind::EmptyPageAsEnd), last));
        }
        if let Some(listing) = self.unused_token() {
            return Some(Cause::new(Some(Kind::IgnoredNextToken), listing));
        }

        let evidence = match before.last() {
            Some(last) => format!("the last call for that shard is {last}"),
            None if self.reads.has_withheld(at) => "no call has opened that shard".to_owned(),
            None => return None,
        };
        Some(Cause { kind: None, evidence, remedy: None })
    }

    /// A listing that has further pages, if nobody has ever asked for one.
    fn unused_token(&self) -> Option<&ReadCall> {
        if self.reads.any(|read| matches!(read, Read::Listed { sent_token: true, .. })) {
            return None;
        }
        let calls = self.reads.calls();
        calls.iter().find(|call| matches!(call.read, Read::Listed { got_token: true, .. }))
    }

    /// Why a record of a parent was processed after one of its descendant `child`.
    pub(super) fn why_overtaken(&self, at: Position, child: Name) -> Option<Cause> {
        let turn = self.reads.of_shard(child).next()?;
        let before_turn = |call: &&ReadCall| call.caller.call < turn.caller.call;
        let mut of_parent = self.reads.of_shard(at.shard).filter(before_turn);

        // An iterator at LATEST has not skipped what follows the first record that it has given.
        if let Some(opening) = of_parent.clone().rfind(|call| call.begin().is_some())
            && opening.begin() == Some(Begin::Latest)
        {
            let later = of_parent.clone().filter(|call| call.caller.call >= opening.caller.call);
            let first_given = later.filter_map(ReadCall::records).next();
            if first_given.is_none_or(|records| at < *records.start()) {
                return Some(Cause::of_opening(opening));
            }
        }

        let last = of_parent.next_back();
        Some(match last.and_then(|call| Some((call, call.page()?))) {
            Some((call, page)) if page.is_hollow() => Cause::new(Some(Kind::EmptyPageAsEnd), call),
            Some((call, page)) if page.is_last && page.has(&at) => {
                let is_read_again = self.reads.deliveries(at).count() > 1;
                Cause::new(is_read_again.then_some(Kind::IgnoredLastPage), call)
            }
            _ => Cause::new(None, turn),
        })
    }
}

impl Court<'_> {
    /// No worker may move a position back that another one has saved.
    pub(super) fn checkpoints(&mut self, testimony: &Testimony) {
        let mut highest: HashMap<(&str, Name), &ReadCall> = HashMap::new();
        for call in testimony.reads.calls() {
            let Read::Saved { table, at, .. } = &call.read else { continue };
            let top = highest.entry((table, at.shard)).or_insert(call);
            let Read::Saved { at: top_at, ended, .. } = &top.read else { continue };

            let is_other_worker = top.caller.program != call.caller.program;
            let is_later = *ended < call.caller.call;
            if at >= top_at {
                *top = call;
            } else if is_other_worker && is_later {
                let what = format!("{call}, after {top}");
                self.note(Kind::StaleCheckpoint, false, Instance::new(what));
            }
        }
    }
}
