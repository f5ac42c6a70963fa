//! Judges a producer by its calls: the order of its records, and those that it gave up.

use std::collections::HashMap;

use super::Evidence;
use crate::recording::trial::testimony::{Copy, End, Outcome, Record};
use crate::recording::trial::{Court, Instance, Kind};

impl Evidence<'_> {
    /// The records that can be told from the others of their run, with their numbers.
    pub(super) fn distinct(&self) -> impl Iterator<Item = (usize, &Record)> {
        self.records.iter().enumerate().filter(|(_, record)| !record.has_twin)
    }

    /// Whether the producer had all the time to send this record again, and has reported no error.
    fn is_settled(&self, record: &Record) -> bool {
        let run = &self.testimony.runs[record.run()];
        match run.end {
            Some(End::Failed) => false,
            Some(End::Exited) => true,
            _ => record.last().caller.call <= run.settled && self.has_gone_on_after(record),
        }
    }

    /// A producer that has stored nothing since may only be waiting for its next attempt.
    fn has_gone_on_after(&self, record: &Record) -> bool {
        let mut stored = self.records.iter().rev().filter(|other| other.acked().is_some());
        let newest = stored.find(|other| other.run() == record.run());
        newest.is_some_and(|newest| newest.first().caller.call > record.last().caller.call)
    }

    /// Whether this record has failed, and is neither stored nor going to be.
    fn is_given_up(&self, number: usize) -> bool {
        let record = &self.records[number];
        let is_missing = record.acked().is_none() && self.copies[number].is_empty();
        is_missing
            && self.is_settled(record)
            && !self.rewritten.contains_key(&number)
            && !self.may_share_a_copy(number)
    }

    /// How often this record was sent, also with other data.
    fn attempts(&self, number: usize) -> usize {
        let earlier = self.rewritten.iter().filter(|(_, resend)| **resend == Some(number));
        let versions = earlier.map(|(earlier, _)| *earlier).chain([number]);
        versions.map(|version| self.records[version].attempts.len()).sum()
    }

    /// Whether a copy that belongs to no record may be this one's.
    fn may_share_a_copy(&self, number: usize) -> bool {
        let record = &self.records[number];
        let is_rival = |other: &Record| other.is_in_doubt() && other.data == record.data;
        record.is_in_doubt() && self.records.iter().filter(|other| is_rival(other)).count() > 1
    }
}

impl Court<'_> {
    pub(in crate::recording::trial) fn witnessed_producer(&mut self, evidence: &Evidence<'_>) {
        // The place of a record that may have been resent with other data is unknown.
        if evidence.rewritten.is_empty() {
            self.order_of_puts(evidence);
        }
        self.given_up(evidence);

        // With a consumer, a copy counts only if it is processed.
        if evidence.testimony.output.is_none() && self.facts.consumers.is_empty() {
            self.resent_after_ack(evidence);
        }
    }

    /// The first copies of a key's records must be in the order in which the records first appeared
    /// in calls.
    fn order_of_puts(&mut self, evidence: &Evidence<'_>) {
        let firsts = evidence.distinct().filter_map(|(number, _)| {
            let copy = evidence.copies[number].first()?;
            (!copy.key.is_empty()).then_some((number, copy))
        });
        let mut firsts = Vec::from_iter(firsts);
        firsts.sort_by_key(|(_, copy)| (copy.at, copy.entry));

        let mut highest: HashMap<(usize, &str), (usize, &Copy)> = HashMap::new();
        for (number, copy) in firsts {
            let record = &evidence.records[number];
            let top = highest.entry((record.run(), &copy.key)).or_insert((number, copy));
            let (ahead, ahead_copy) = *top;
            if !self.facts.copy_precedes(ahead_copy, copy) {
                continue;
            }

            self.trial.ordered += 1;
            if ahead < number {
                *top = (number, copy);
                continue;
            }

            let kind = if record.calls() > 1 { Kind::ResentFailed } else { Kind::ConcurrentPuts };
            let what = format!(
                "{} of key {:?} was first sent in {}, but is stored after {}",
                record.label(),
                copy.key,
                record.first().caller,
                evidence.records[ahead].label()
            );
            let instance = Instance::new(what).of_witnessed([number, ahead]);
            self.note(kind, !self.terms.puts_are_ordered, instance);
        }
    }

    /// A record that has failed must be stored later.
    fn given_up(&mut self, evidence: &Evidence<'_>) {
        let given_up = evidence.distinct().filter(|(number, _)| evidence.is_given_up(*number));
        let given_up = Vec::from_iter(given_up);

        let is_throttled = |record: &Record| record.first().outcome == Some(Outcome::Throttled);
        let drops_throttled = given_up.iter().any(|(_, it)| is_throttled(it) && it.calls() == 1);
        let resends_throttled = !drops_throttled
            && evidence.distinct().any(|(_, record)| is_throttled(record) && record.calls() > 1);

        for (number, record) in given_up {
            let attempts = evidence.attempts(number);
            let (kind, fate) = match record.last().outcome {
                Some(Outcome::InternalFailure) if resends_throttled && attempts == 1 => {
                    (Kind::ResentOnlyThrottled, "got InternalFailure".to_owned())
                }
                _ if attempts > 1 => (Kind::GaveUp, format!("failed {attempts} times, at last")),
                _ => (Kind::DroppedFailed, "failed".to_owned()),
            };
            let what = format!(
                "{} {fate} in {}, and was not sent again",
                record.label(),
                record.last().caller
            );
            self.note(kind, false, Instance::new(what).of_witnessed([number; 2]));
        }
    }

    fn resent_after_ack(&mut self, evidence: &Evidence<'_>) {
        for (number, record) in evidence.distinct() {
            let is_acked_twice = record.attempts.iter().filter(|it| it.is_acked()).count() > 1;
            if is_acked_twice && record.calls() > 1 {
                let what =
                    format!("{} was stored again by {}", record.label(), record.last().caller);
                let instance = Instance::new(what).of_witnessed([number; 2]);
                self.note(Kind::ResentStored, self.terms.is_at_least_once, instance);
            }
        }
    }
}
