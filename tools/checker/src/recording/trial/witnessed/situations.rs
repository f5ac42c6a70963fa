//! Says of each mistake whether a witnessed program had the occasion to make it.

use std::collections::HashMap;

use super::Evidence;
use crate::recording::trial::coverage::{Situation, either};
use crate::recording::trial::testimony::{End, Outcome, Page, Read, ReadCall, Record};
use crate::recording::trial::{Kind, Terms};

/// A producer that has gone on after so many refusals of a record does not give up soon.
const PATIENT_CALLS: usize = 10;

impl Evidence<'_> {
    pub(in crate::recording::trial) fn producer_situation(&self, kind: Kind) -> Situation {
        let any = |test: &dyn Fn(&Record) -> bool| self.distinct().any(|(_, record)| test(record));
        let has_twins = self.records.iter().any(|record| record.has_twin);
        if !self.rewritten.is_empty() {
            return either(false, "", "a resent record may have other data: name its ID with --id");
        }
        if has_twins && !any(&Record::has_failed) {
            return either(false, "", "the records cannot be told apart, because their data recur");
        }

        match kind {
            Kind::ConcurrentPuts => either(
                self.failed_before_others().next().is_some(),
                "a put failed, and more records of its key followed",
                "no put failed that had a later record of its key",
            ),
            Kind::ResentFailed => either(
                self.failed_before_others().any(|record| record.calls() > 1),
                "a record was resent, and more of its key followed",
                "no record was resent that had a later one of its key",
            ),
            Kind::ResentOnlyThrottled => either(
                any(&|record| record.has_got(Outcome::InternalFailure)),
                "a record of a PutRecords got InternalFailure",
                "no PutRecords had two records",
            ),
            Kind::GaveUp => either(
                any(&|record| record.calls() > PATIENT_CALLS || self.has_given_up_loudly(record)),
                "throttling outlasted ten calls, or the producer exited with an error",
                "no record was throttled in more than ten calls",
            ),
            _ => either(any(&Record::has_failed), "a put failed", "no put failed"),
        }
    }

    fn has_given_up_loudly(&self, record: &Record) -> bool {
        let has_failed = self.testimony.runs[record.run()].end == Some(End::Failed);
        has_failed && record.last().outcome == Some(Outcome::Throttled)
    }

    /// The records that failed once, and are not the last of their key.
    fn failed_before_others(&self) -> impl Iterator<Item = &Record> {
        let last: HashMap<_, _> =
            self.distinct().map(|(number, it)| ((it.run(), it.key.as_str()), number)).collect();
        let is_followed = move |number, it: &Record| number < last[&(it.run(), it.key.as_str())];
        let failed = self.distinct().filter(|(_, record)| record.has_failed());
        failed.filter(move |(number, record)| is_followed(*number, record)).map(|(_, it)| it)
    }

    /// For the mistakes that only calls can show, whether or not the consumer writes lines.
    pub(in crate::recording::trial) fn call_situation(&self, kind: Kind) -> Option<Situation> {
        let reads = &self.testimony.reads;
        let any_page = |test: fn(&Page) -> bool| {
            reads.any(|read| matches!(read, Read::Got(_, page) if test(page)))
        };

        let is_only_at_aws =
            matches!(kind, Kind::EmptyPageAsEnd | Kind::IgnoredLastPage | Kind::IgnoredNextToken);
        if is_only_at_aws && self.testimony.output.is_none() {
            return Some(either(false, "", "only a consumer without lines gets such responses"));
        }

        Some(match kind {
            Kind::EmptyPageAsEnd => either(
                any_page(Page::is_hollow),
                "a page was empty, although records followed",
                "no GetRecords met an empty page before further records",
            ),
            Kind::IgnoredLastPage if any_page(|page| page.is_last && page.records.is_some()) => {
                either(
                    self.has_only_chance_in_last_page(),
                    "the last page of a shard had records",
                    "the records of each last page were delivered again",
                )
            }
            Kind::IgnoredLastPage => {
                either(false, "", "no call got records with the end of a shard")
            }
            Kind::IgnoredNextToken => either(
                reads.any(|read| matches!(read, Read::Listed { got_token: true, .. })),
                "ListShards returned several pages",
                "no ListShards returned several pages",
            ),
            Kind::StaleCheckpoint => either(
                self.testimony.has_outlived_lease,
                "a worker was paused until another one had taken its shard",
                "it takes --consumers 2, a lease table, and a worker that is paused before it saves",
            ),
            _ => return None,
        })
    }

    pub(in crate::recording::trial) fn output_situation(
        &self,
        kind: Kind,
        terms: &Terms,
    ) -> Situation {
        let testimony = self.testimony;
        let reads = &testimony.reads;
        let is_native = reads.calls().is_empty();
        let has_expired = reads.any(|read| matches!(read, Read::Expired(_)));
        let is_killed = testimony.has_restart_after(&[End::Killed]);

        let done = || self.items().filter(|(_, item)| item.is_plain() && !item.mentions.is_empty());
        let has_child =
            done().any(|(_, it)| !testimony.first_shards.contains(&it.copies[0].at.shard));
        if !has_child && self.items().any(|(_, item)| item.is_shared) {
            return either(false, "", "the producer repeats its IDs");
        }

        let is_doubled_by = |producer: bool| {
            let mut doubled = done().filter(|(_, item)| item.copies.len() > 1);
            doubled.any(|(record, _)| self.is_resent_by_producer(record) == producer)
        };
        match kind {
            Kind::ChildBeforeParent | Kind::OutOfOrder if terms.output_is_unordered => {
                either(false, "", "the output has no order (--unordered)")
            }
            Kind::ChildBeforeParent => either(
                self.has_key_in(|one, other| one != other),
                "a key had records in a parent and in its child",
                "no key had records in both a parent and its child",
            ),
            Kind::OutOfOrder => either(
                self.has_key_in(|one, other| one == other),
                "a key had several records in one shard",
                "no key had two records in one shard",
            ),
            Kind::ResentStored => either(
                is_doubled_by(true),
                "a resent record was stored twice",
                "no record that the producer resent was stored twice",
            ),
            Kind::NotIdempotent => either(
                is_doubled_by(false),
                "records were stored twice, and processed once",
                "no record was stored twice by a retry",
            ),
            Kind::RepeatAfterRestart if is_killed && !is_native => either(
                self.is_any_delivered_to_two_runs(),
                "a consumer was killed while it had unfinished records",
                "no record was delivered again after a kill",
            ),
            Kind::CheckpointBeforeWork | Kind::RepeatAfterRestart => either(
                is_killed && (is_native || self.is_any_delivered_to_two_runs()),
                "a consumer was killed while it had unfinished records",
                "no consumer was killed while it had unfinished records",
            ),
            Kind::SavedFetched => either(
                testimony.has_restart_after(&[End::ShutDown, End::Terminated]),
                "a consumer was stopped with SIGTERM while records were waiting",
                "no consumer ended within 3 s of SIGTERM",
            ),
            Kind::Skipped => either(
                is_killed || has_expired,
                "a consumer had to resume while records were waiting",
                "no consumer had to resume",
            ),
            Kind::Unreached => either(
                has_child,
                "a shard that a reshard opened got records",
                "no shard that a reshard opened got records",
            ),
            _ => either(
                has_expired,
                "an iterator expired, and the consumer resumed",
                "no iterator is known to have expired",
            ),
        }
    }

    /// Whether two successive records of a key are in shards for which `counts` holds.
    fn has_key_in(&self, counts: impl Fn(&str, &str) -> bool) -> bool {
        let mut previous = HashMap::new();
        self.items().filter(|(_, item)| item.is_plain()).any(|(_, item)| {
            let copy = &item.copies[0];
            let earlier = previous.insert(&copy.key, copy.at.shard);
            earlier.is_some_and(|earlier| counts(&earlier, &copy.at.shard))
        })
    }

    /// A consumer that ignores a last page loses nothing if it gets those records in another page.
    fn has_only_chance_in_last_page(&self) -> bool {
        let reads = &self.testimony.reads;
        let is_last = |call: &ReadCall| call.page().is_some_and(|page| page.is_last);
        let last_pages = reads.calls().iter().filter(|call| is_last(call));
        let mut last_records = last_pages.filter_map(|call| Some(*call.records()?.end()));
        last_records.any(|at| reads.deliveries(at).all(is_last))
    }

    fn is_any_delivered_to_two_runs(&self) -> bool {
        let reads = &self.testimony.reads;
        reads.calls().iter().any(|call| {
            let Some(records) = call.records() else { return false };
            reads.deliveries(*records.start()).any(|other| other.caller.run != call.caller.run)
        })
    }
}
