//! Serves `--resend`: lets files be read from their start again.

use std::collections::BTreeSet;

use super::Files;
use crate::cursor::Role;
use crate::inode::Stamp;
use crate::metrics;

impl Files {
    /// Chooses the files that were modified after a time, oldest first. That includes the rotations
    /// outside the pattern.
    pub(crate) fn resend(&mut self, since: u64) {
        let chosen = BTreeSet::from_iter(self.tails.iter().filter_map(|(rank, tail)| {
            let stamp = Stamp::of(&tail.file().ok()?.metadata().ok()?);
            let has_lines = !tail.cursor.is_empty() && tail.cursor.role != Role::Spare;
            (has_lines && stamp.modified_millis() > since).then_some((stamp.modified_nanos, *rank))
        }));

        for (_, rank) in chosen {
            let Some(mut tail) = self.tails.remove(&rank) else { continue };
            let what = "it is sent again, which repeats the lines that the stream still has";
            metrics::report(&self.metrics.repeated_files, &tail.path, what);

            tail.rewind();
            self.touched.insert(rank);
            self.append(tail);
        }
        self.is_stale = true;
    }
}
