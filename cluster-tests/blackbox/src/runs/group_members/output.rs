//! Reads the lines that the members of a group have appended to one file, and judges them.
//!
//! Promises: every acknowledged record is printed. The first printings of a key's records are in
//! order. A record belongs to one batch, and each printing of a batch is whole, except that a
//! killed member may leave a prefix. Must not know which member printed a line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// Violations that a verdict lists.
const VIOLATIONS_MAX: usize = 20;

/// What the members printed.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Verdict {
    /// Records that were acknowledged.
    pub acked: usize,
    /// Distinct batches.
    pub batches: usize,
    /// Batches that were printed more than once, or in part and then whole.
    pub repeated: usize,
    /// Printings of a batch that a kill has cut short.
    pub cut: usize,
    /// The first broken promises.
    pub violations: Vec<String>,
}

#[derive(Deserialize)]
struct Line {
    partition_key: String,
    data: String,
    batch: String,
}

/// A key and a wave.
type RecordId = (String, u64);

pub(super) struct Output {
    file: File,
    unfinished: Vec<u8>,
    lines: Vec<(RecordId, String)>,
    newest: BTreeMap<String, u64>,
}

impl Output {
    pub(super) fn of(file: File) -> Output {
        Output { file, unfinished: vec![], lines: vec![], newest: BTreeMap::new() }
    }

    /// Reads the lines that were added.
    pub(super) fn read(&mut self) -> anyhow::Result<()> {
        self.file.read_to_end(&mut self.unfinished)?;
        let end = self.unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for text in String::from_utf8(self.unfinished.drain(..end).collect())?.lines() {
            // A kill may have cut the previous line, to which this one is then appended.
            let whole = &text[text.rfind('{').unwrap_or(0)..];
            let line: Line = serde_json::from_str(whole).with_context(|| text.to_owned())?;
            let wave: u64 = line.data.parse()?;
            let newest = self.newest.entry(line.partition_key.clone()).or_default();
            *newest = wave.max(*newest);
            self.lines.push(((line.partition_key, wave), line.batch));
        }
        Ok(())
    }

    /// Whether the record of this key and wave, or a later one, was printed.
    pub(super) fn has_reached(&self, key: &str, wave: u64) -> bool {
        self.newest.get(key).is_some_and(|newest| *newest >= wave)
    }

    pub(super) fn judge(&self, acked: &BTreeSet<RecordId>, kills: usize) -> Verdict {
        judge(&self.lines, acked, kills)
    }
}

fn judge(lines: &[(RecordId, String)], acked: &BTreeSet<RecordId>, kills: usize) -> Verdict {
    let mut violations = vec![];
    // The batch of each record, and its place in it.
    let mut places: BTreeMap<&RecordId, (&str, usize)> = BTreeMap::new();
    // How often each record of each batch was printed so far.
    let mut batches: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();

    for (record @ (key, wave), batch) in lines {
        let counts = batches.entry(batch).or_default();
        let &mut (first_batch, place) = places.entry(record).or_insert_with(|| {
            // A put with an unknown outcome may be stored after later ones.
            if acked.contains(record) && newest.insert(key, *wave) > Some(*wave) {
                violations.push(format!("{record:?} is printed after a later record of its key"));
            }
            counts.push(0);
            (batch, counts.len() - 1)
        });

        if first_batch != batch {
            violations.push(format!("{record:?} is in the batches {first_batch} and {batch}"));
            continue;
        }
        counts[place] += 1;
        if place > 0 && counts[place] > counts[place - 1] {
            violations.push(format!("{record:?} is repeated without the beginning of {batch}"));
        }
    }

    let missing = acked.iter().filter(|record| !places.contains_key(record));
    violations.extend(missing.map(|record| format!("{record:?} is never printed")));
    let ends = || batches.values().filter_map(|counts| counts.first().zip(counts.last()));
    let cut = ends().map(|(begun, finished)| begun.saturating_sub(*finished)).sum();
    if cut > kills {
        violations.push(format!("{cut} printings of batches are incomplete after {kills} kills"));
    }

    violations.truncate(VIOLATIONS_MAX);
    let repeated = ends().filter(|(begun, _)| **begun > 1).count();
    Verdict { acked: acked.len(), batches: batches.len(), repeated, cut, violations }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_promise_is_found() {
        // A line is a batch and a wave of the one key, of which the waves 1 to 3 were acknowledged.
        for (printed, kills, expected) in [
            ("a1 a2 b3", 0, ""),
            ("a1 a1 a2 b3 a2", 0, ""),
            ("a1 a1 a2 b3", 1, ""),
            ("a1 a1 a2 b3", 0, "incomplete"),
            ("a1 a2", 0, "never printed"),
            ("b3 a1 a2", 0, "after a later record"),
            ("a1 a2 b2 b3", 0, "in the batches"),
            ("a1 a2 a2 b3", 9, "without the beginning"),
        ] {
            let record = |wave: u64| ("k".to_owned(), wave);
            let line = |it: &str| (record(it[1..].parse().unwrap()), it[..1].to_owned());
            let lines: Vec<_> = printed.split(' ').map(line).collect();
            let found = judge(&lines, &(1..=3).map(record).collect(), kills).violations.join("; ");
            let is_right = found.contains(expected) && found.is_empty() == expected.is_empty();
            assert!(is_right, "{printed}: {found}");
        }
    }
}
