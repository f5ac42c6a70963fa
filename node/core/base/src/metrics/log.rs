//! The metrics of the shared log.
//!
//! Invariant: as in `metrics.rs`. Must not know what the log does with them.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::{Registry, Unit};

use super::Metrics;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(super) struct SegmentKind {
    kind: &'static str,
}

impl Metrics {
    pub(super) fn register_log(&self, r: &mut Registry) {
        let counters = [
            (
                "log_user_bytes",
                "Bytes of payloads appended to the shared log",
                &self.log_user_bytes,
            ),
            (
                "log_padding_bytes",
                "Padding that aligns writes to the shared log to 4 KiB; included in the bytes \
                 written",
                &self.log_padding_bytes,
            ),
            (
                "log_footer_bytes",
                "Bytes of footers written to full segments",
                &self.log_footer_bytes,
            ),
            (
                "log_rewritten_bytes",
                "Bytes that compaction wrote when it rewrote segments",
                &self.log_rewritten_bytes,
            ),
            (
                "log_scrubbed_bytes",
                "Bytes of sealed segments that the scrubber checked for corruption",
                &self.log_scrubbed_bytes,
            ),
            (
                "log_failed_reads",
                "Reads of the shared log for which the disk returned an error",
                &self.log_failed_reads,
            ),
            (
                "log_faulty_entries",
                "Entries of the shared log found damaged on disk",
                &self.log_faulty_entries,
            ),
            (
                "log_repaired_entries",
                "Damaged or unreadable entries of the shared log that were repaired from peers",
                &self.log_repaired_entries,
            ),
            (
                "log_mended_footers",
                "Damaged segment footers that were rewritten",
                &self.log_mended_footers,
            ),
        ];

        for (name, help, counter) in counters {
            r.register(name, help, counter.clone());
        }

        r.register_with_unit(
            "log_open",
            "Time it took to open the shared log",
            Unit::Seconds,
            self.log_open_seconds.clone(),
        );
        r.register(
            "log_segments_of_kind",
            "Segments of the shared log, by kind: active, full, sealed, rewritten",
            self.log_segments_by_kind.clone(),
        );
    }

    /// The log was written and synced.
    pub fn observe_fsync(&self, bytes: usize, took: Duration) {
        self.fsyncs.inc();
        self.log_bytes_written.inc_by(bytes as u64);
        self.fsync_seconds.observe(took.as_secs_f64());
    }

    /// A write or sync of the log failed.
    pub fn observe_fsync_failure(&self) {
        self.fsync_failures.inc();
    }

    /// Zeros were written into a file that becomes a segment.
    pub fn observe_zero_fill(&self, bytes: u64) {
        self.log_zero_fill_bytes.inc_by(bytes);
    }

    /// Payloads were appended.
    pub fn observe_log_user(&self, bytes: u64) {
        self.log_user_bytes.inc_by(bytes);
    }

    /// The bytes of all payloads that were appended.
    pub fn log_user_bytes(&self) -> u64 {
        self.log_user_bytes.get()
    }

    /// A block was filled up with zeros.
    pub fn observe_log_padding(&self, bytes: u64) {
        self.log_padding_bytes.inc_by(bytes);
    }

    /// A footer was written.
    pub fn observe_log_footer(&self, bytes: u64) {
        self.log_footer_bytes.inc_by(bytes);
    }

    /// Compaction rewrote segments into one of so many bytes.
    pub fn observe_rewritten(&self, bytes: u64) {
        self.log_rewritten_bytes.inc_by(bytes);
    }

    /// The scrubber read so many bytes.
    pub fn observe_scrubbed(&self, bytes: u64) {
        self.log_scrubbed_bytes.inc_by(bytes);
    }

    /// An entry was found damaged.
    pub fn observe_faulty(&self) {
        self.log_faulty_entries.inc();
    }

    /// The disk has failed to read from a segment.
    pub fn observe_failed_read(&self) {
        self.log_failed_reads.inc();
    }

    /// A damaged entry was repaired.
    pub fn observe_repaired(&self) {
        self.log_repaired_entries.inc();
    }

    /// A damaged footer was written again.
    pub fn observe_footer_repaired(&self) {
        self.log_mended_footers.inc();
    }

    /// The log was opened.
    pub fn set_log_open(&self, took: Duration) {
        self.log_open_seconds.set(took.as_secs_f64());
    }

    /// Number of segments of a kind.
    pub fn set_log_segments(&self, kind: &'static str, count: usize) {
        self.log_segments_by_kind.get_or_create(&SegmentKind { kind }).set(count as i64);
    }

    /// A torn tail was cut.
    pub fn observe_torn_tail(&self) {
        self.torn_tails.inc();
    }

    /// Size of the log on disk.
    pub fn set_log_size(&self, segments: usize, bytes: u64) {
        self.log_segments.set(segments as i64);
        self.log_bytes.set(bytes as i64);
    }
}
