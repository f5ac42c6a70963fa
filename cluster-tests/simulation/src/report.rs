//! What one run, or many, reported: violations and coverage.
//!
//! Must not know how a run goes.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use tristream_checker::losses::Losses;

use super::fault::Fault;
use super::reshard_faults::ReshardStep;

/// One seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Hash of the debug log.
    pub hash: String,
    /// Lines of the debug log.
    pub log_lines: u64,
    /// Time within the simulation.
    pub simulated_ms: u64,
    /// What broke a promise, in words; empty when all hold.
    pub violations: Vec<String>,
    /// The first breaches of each promise, each in the lines of the history that it is about.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stories: Vec<Vec<String>>,
    /// Counts of events: acked records, faults that hit by kind, and so on.
    pub coverage: BTreeMap<String, u64>,
    /// What was lost, if the run was given a level of durability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,
}

/// Events that a sweep must show, besides a fault of each kind and a crash at each step of a
/// reshard.
const MUST_HAPPEN: [&str; 80] = [
    "nodes_served_during_faults",
    "acked_records",
    "terms",
    "elections",
    "torn_tails",
    "tips_told",
    "fan_out_tips_told",
    "stale_pages",
    "stored_calls_ended_with_errors",
    "restarts",
    "restarts_before_the_audit",
    "writes_torn",
    "records_read_live",
    "records_read_by_iterator",
    "records_read_by_fan_out",
    "fan_out_shards_ended",
    "streams_cycled",
    "reshards",
    "settings_changed",
    "calls_sent_again",
    "requests_resent",
    "late_changes",
    "shards_read_to_their_end",
    "trims",
    "purges",
    "shards_expired",
    "entries_repaired",
    "leader_moves",
    "rides_on_demand",
    "queue_deliveries",
    "dead_letters",
    "stale_handles",
    "iterators_latest",
    "iterators_at_timestamp",
    "iterators_at_sequence_number",
    "iterators_after_sequence_number",
    "subscriptions_latest",
    "moments_listed",
    "older_programs",
    "cluster_version_raised",
    "nodes_replaced",
    "nodes_added",
    "nodes_removed",
    "nodes_repaired",
    "moves_for_balance",
    "moves_for_removal",
    "moves_for_repair",
    "stale_directories_refused",
    "second_copies_refused",
    "shortened_logs_refused",
    "damaged_files_tolerated",
    "recoveries",
    "lost_nodes_refused",
    "archive_seeds_turned_on_later",
    "archive_uploads_under_faults",
    "archive_uploads_repeated",
    "archive_evictions_under_faults",
    "archive_points_under_faults",
    "archive_deletions_under_faults",
    "archive_blocks_read",
    "bucket_calls_in_outages",
    "bucket_hangs",
    "bucket_lost_responses",
    "bucket_late_puts",
    "bucket_damaged_reads",
    "bucket_missing_objects",
    "bucket_forks",
    "table_calls",
    "table_calls_refused",
    "table_calls_repeated",
    "table_calls_unknown",
    "table_conditions_failed",
    "table_logs_purged",
    "table_snapshots",
    "encrypted_batches",
    "encryption_rotations",
    "encryption_stops",
    "records_called_encrypted",
    "group_commits",
    "group_commits_when_deposed",
];

/// The fault that hits all nodes at once.
pub const EVERYWHERE: &str = "fault_power_loss_everywhere";

/// Several seeds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Sum {
    /// How many seeds.
    pub seeds: u64,
    /// Seeds that broke a promise.
    pub broken: Vec<u64>,
    /// Time within the simulation.
    pub simulated_ms: u64,
    /// Sum of the coverage.
    pub coverage: BTreeMap<String, u64>,
    /// For each event, the number of seeds that had it.
    pub seeds_with: BTreeMap<String, u64>,
    /// The median over the seeds of puts with an acked record.
    pub median_acked_puts: u64,
    /// The median over the seeds of faults that hit.
    pub median_faults: u64,
    #[serde(skip)]
    acked_puts: Vec<u64>,
    #[serde(skip)]
    faults: Vec<u64>,
}

impl Report {
    /// How many faults hit.
    pub fn faults(&self) -> u64 {
        let faults = self.coverage.iter().filter(|(what, _)| what.starts_with("fault_"));
        faults.map(|(_, count)| count).sum()
    }
}

/// Adds a value in order, and gives the median.
fn median_with(values: &mut Vec<u64>, value: u64) -> u64 {
    values.insert(values.partition_point(|known| *known < value), value);
    values[values.len() / 2]
}

impl Sum {
    /// Adds a seed.
    pub fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated_ms += report.simulated_ms;
        if !report.violations.is_empty() {
            self.broken.push(report.seed);
        }
        for (what, count) in &report.coverage {
            *self.coverage.entry(what.clone()).or_default() += count;
            *self.seeds_with.entry(what.clone()).or_default() += u64::from(*count > 0);
        }
        let acked_puts = report.coverage.get("acked_puts").copied().unwrap_or_default();
        self.median_acked_puts = median_with(&mut self.acked_puts, acked_puts);
        self.median_faults = median_with(&mut self.faults, report.faults());
    }

    /// The number of seeds without this event.
    pub fn seeds_without(&self, what: &str) -> u64 {
        self.seeds - self.seeds_with.get(what).copied().unwrap_or_default()
    }

    /// Events that a sweep must show and that no seed had.
    pub fn missing(&self) -> Vec<String> {
        let faults = Fault::kinds().map(|kind| format!("fault_{kind}"));
        let crashes = ReshardStep::ALL.map(|step| format!("crashes_at_{}", step.failpoint()));
        let wanted = faults.chain(crashes).chain(MUST_HAPPEN.iter().map(|what| (*what).to_owned()));
        let wanted = wanted.chain(tristream_model::ACTIONS.map(|action| format!("model_{action}")));
        wanted.filter(|what| self.coverage.get(what).copied().unwrap_or_default() == 0).collect()
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.simulated_ms / 1000;
        writeln!(f, "{} seeds, {} broken, {seconds} simulated s", self.seeds, self.broken.len())?;
        for (what, count) in &self.coverage {
            writeln!(f, "  {what:<32} {count}")?;
        }
        let count = |what: &str| self.coverage.get(what).copied().unwrap_or_default();
        let lost = count("everywhere_writes_lost");
        let kept = count("everywhere_writes_kept");
        let torn = count("everywhere_writes_torn");
        let acked = self.median_acked_puts;
        let faults = self.median_faults;
        writeln!(f, "{} seeds had an archive", count("archive_seeds"))?;
        writeln!(f, "the median seed has {acked} acked puts and {faults} faults")?;
        writeln!(
            f,
            "power failed on all nodes at once {} times in {} of {} seeds: of the writes under way {lost} \
             were lost, {kept} kept, {torn} torn",
            count(EVERYWHERE),
            self.seeds - self.seeds_without(EVERYWHERE),
            self.seeds,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(seed: u64, coverage: &[(&str, u64)]) -> Report {
        Report {
            seed,
            hash: String::new(),
            log_lines: 0,
            simulated_ms: 1_000,
            violations: if seed == 2 { vec!["broken".to_owned()] } else { vec![] },
            stories: Vec::new(),
            losses: None,
            coverage: coverage.iter().map(|(what, count)| ((*what).to_owned(), *count)).collect(),
        }
    }

    #[test]
    fn a_sum_knows_the_middle_seed_and_those_without() {
        let mut sum = Sum::default();
        sum.add(&report(1, &[("acked_puts", 900), (EVERYWHERE, 2), ("fault_stop", 1)]));
        sum.add(&report(2, &[("acked_puts", 10), (EVERYWHERE, 0)]));
        sum.add(&report(3, &[("acked_puts", 250), ("fault_stop", 5), ("restarts", 50)]));
        assert_eq!((sum.median_acked_puts, sum.median_faults), (250, 3));
        assert_eq!(sum.seeds_without(EVERYWHERE), 2);
        assert_eq!((sum.broken.clone(), sum.coverage[EVERYWHERE]), (vec![2], 2));
        let missing = sum.missing();
        assert!(missing.contains(&"fault_rot".to_owned()));
        assert!(missing.contains(&"fault_empty_disk".to_owned()));
        assert!(!missing.contains(&"fault_stop".to_owned()));
        let text = sum.to_string();
        assert!(text.contains("at once 2 times in 1 of 3 seeds"), "{text}");
    }
}
