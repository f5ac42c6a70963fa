//! Draws the replicas' logs around the first lost record, for the picture and for the page.
//!
//! Must not know how they were found.

use super::{LETTER, Picture, RIGHT};
use crate::report::logs::{Logs, Sample};
use crate::report::wording::{counted, cut};

/// Where the first entry begins, and the room for each.
const LEFT: f64 = 122.0;
const CELL: f64 = 52.0;
const ROW: f64 = 23.0;
const LEGEND: &str = "Each box is a log entry with its term. Filled: on that disk, as the leader reported. \
    Dashed: not known to be on disk. What a follower has not confirmed as synced is not shown. \
    ◆ counts lost records.";

impl Picture<'_> {
    pub(super) fn logs(&mut self, logs: &Logs) {
        let Logs { shard, record, index, discarded, before, after, entries } = logs;
        let Sample { leader, term, last, committed, .. } = before;
        let fork = *discarded.start();
        let end = *discarded.end();

        self.paragraph("title", &format!("Why record {record} was lost: the logs of {shard}"));
        let mut words = format!(
            "{leader} acked it in entry {index}, and last reported entries up to {committed} as committed. \
             A later leader lacked entry {fork}, so the log of term {term} was discarded from there on."
        );
        if *committed < fork.saturating_sub(1) {
            words += " Uncommitted entries survive if they have reached the next leader.";
        }
        if *last < end {
            words += &format!(
                " The entries after {last} are newer than the report, and are known from acks."
            );
        }
        self.paragraph("", &words);

        self.y += 6.0;
        self.text("soft", 14.0, 14.0, "entry");
        for entry in entries {
            self.text(
                "soft middle",
                x(logs, entry.index) + CELL / 2.0,
                14.0,
                &entry.index.to_string(),
            );
        }

        self.y += 20.0;
        self.replicas(logs, before, 0, end);
        let left = x(logs, fork);
        let right = x(logs, end.saturating_add(1));
        self.rect("bad", left + 2.0, -17.0, right - left - 4.0, 2.0);
        self.text("bad", left + 4.0, -3.0, "discarded");

        self.y += 6.0;
        self.replicas(logs, after, 1, after.last);

        self.y += 4.0;
        self.paragraph("soft", LEGEND);
        self.y += 10.0;
    }

    /// A row for each replica, and the commit point. `side` is 0 before and 1 after, and `end` the
    /// leader's last entry.
    fn replicas(&mut self, logs: &Logs, sample: &Sample, side: usize, end: u64) {
        let Sample { at, leader, term, committed, matched, .. } = sample;
        let when = ["Before", "After"][side];
        let seconds = *at as f64 / 1000.0;
        self.text("title", 14.0, 13.0, &format!("{when}: term {term}, seen at {seconds:.1} s"));
        if side == 0 && x(logs, *logs.discarded.start()) < LEFT + 2.0 * CELL {
            // The counts would cover the title.
            self.y += 17.0;
        }

        for entry in logs.entries.iter().filter(|entry| side == 0 && entry.lost > 0) {
            let middle = x(logs, entry.index) + CELL / 2.0;
            self.text("bad middle", middle, 13.0, &counted(entry.lost, "◆"));
        }

        self.y += 19.0;
        for (node, on_disk) in matched {
            let (role, end) = if node == leader { (", leader", end) } else { ("", *on_disk) };
            self.text("", 14.0, 14.0, &format!("{}{role}", cut(node, 8)));
            for entry in logs.entries.iter().filter(|entry| entry.index <= end) {
                let left = x(logs, entry.index);
                let term = entry.terms[side].as_ref();
                let nodes = &self.proof.nodes;
                let maker =
                    term.and_then(|(_, maker)| nodes.zones.iter().position(|it| it == maker));
                let class = match maker {
                    _ if entry.index > *on_disk => "unsynced".to_owned(),
                    Some(maker) => format!("zone{} tint", nodes.homes[maker].0 % 3),
                    None => "well".to_owned(),
                };
                self.rect(&class, left + 2.0, 0.0, CELL - 4.0, ROW - 4.0);

                let is_gone = side == 0 && logs.discarded.contains(&entry.index);
                let term = term.map_or("?".to_owned(), |(term, _)| term.to_string());
                self.text(
                    if is_gone { "bad middle" } else { "middle" },
                    left + CELL / 2.0,
                    14.0,
                    &term,
                );
            }
            self.y += ROW;
        }

        let point = x(logs, committed.saturating_add(1));
        let height = matched.len() as f64 * ROW;
        if logs.entries.iter().any(|entry| entry.index == *committed) {
            self.rect("ink", point - 1.0, -height - 2.0, 2.0, height + 19.0);
        }

        // Its words must not cover those of the tail.
        let limit = if side == 0 { x(logs, *logs.discarded.start()) } else { RIGHT };
        self.text("end", point.min(limit) - 5.0, 14.0, &format!("committed: {committed}"));
        self.y += 17.0;
    }

    fn paragraph(&mut self, class: &str, words: &str) {
        let mut lines: Vec<String> = Vec::new();
        for word in words.split(' ') {
            match lines.last_mut() {
                Some(line) if (line.len() + word.len()) as f64 * LETTER < RIGHT => {
                    line.extend([" ", word]);
                }
                _ => lines.push(word.to_owned()),
            }
        }
        for line in lines {
            self.text(class, 14.0, 14.0, &line);
            self.y += 17.0;
        }
    }
}

/// Where an entry begins, or the nearer edge if it is not shown.
fn x(logs: &Logs, index: u64) -> f64 {
    LEFT + logs.entries.partition_point(|entry| entry.index < index) as f64 * CELL
}
