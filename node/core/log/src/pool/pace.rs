//! How fast the pool fills files with zeros. Pure.
//!
//! All nodes of a small installation may share one disk, and filling at full speed makes each
//! commit wait. Filling begins when half a segment is left to write (`Pool::prepare`), so at twice
//! the log's own speed the next file is ready in time.

use std::time::Duration;

/// Zeros are written this many times as fast as the log, to fill a file while half a segment is
/// written.
const TIMES_LOG: u64 = 2;
/// The lowest speed of filling, which applies while the log writes little.
const BYTES_PER_SECOND_MIN: u64 = 8 << 20;
/// The highest speed of filling. If the log writes too fast for it, the log uses dropped segments
/// or files that grow. The journal commits of a growing file cost little compared with writing that
/// much data.
const BYTES_PER_SECOND_MAX: u64 = 64 << 20;

/// Zeros double the bytes of a block, and a growing file adds a journal commit to it. From this
/// size on, that costs less.
pub(super) const BULK_BLOCK_BYTES: u64 = 32 << 10;

/// The moving average of the blocks' sizes, after one of so many `bytes`. A single large block
/// moves it little.
pub(super) fn average_block(average: u64, bytes: u64) -> u64 {
    (average * 63 + bytes.min(8 * BULK_BLOCK_BYTES)) / 64
}

/// The period over which the log's speed is measured, and the length of the pause when filling
/// cannot keep up.
pub(super) const OUTRUN_PAUSE: Duration = Duration::from_millis(500);

/// Whether the log writes so fast that no file would be ready in time, so that filling would only
/// slow it down.
pub(super) fn is_outrun(log_bytes: u64, took: Duration) -> bool {
    (log_bytes.saturating_mul(TIMES_LOG)) as f64 > BYTES_PER_SECOND_MAX as f64 * took.as_secs_f64()
}

/// How long to wait after writing `piece` bytes of zeros, given that the log wrote `log_bytes` in
/// the time `took` since the previous piece.
pub(super) fn pause(piece: u64, log_bytes: u64, took: Duration) -> Duration {
    let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
    let log_rate = log_bytes.saturating_mul(1_000_000) / took_us;
    let rate = log_rate.saturating_mul(TIMES_LOG).clamp(BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX);
    Duration::from_micros(piece * 1_000_000 / rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn zeros_rest_while_they_could_not_keep_up() {
        assert!(!is_outrun(32 * MIB, Duration::from_secs(1)));
        assert!(!is_outrun(0, Duration::ZERO));
        assert!(is_outrun(33 * MIB, Duration::from_secs(1)));
    }

    #[test]
    fn zeros_are_twice_as_fast_as_the_log_within_bounds() {
        let pause = |log_bytes, ms| pause(MIB, log_bytes, Duration::from_millis(ms)).as_millis();
        assert_eq!(pause(0, 0), 125, "8 MiB/s");
        assert_eq!(pause(MIB, 1000), 125, "8 MiB/s are more than twice 1 MiB/s");
        assert_eq!(pause(2 * MIB, 100), 25, "twice 20 MiB/s");
        assert_eq!(pause(900 * MIB, 1000), 15, "64 MiB/s");
        assert_eq!(pause(u64::MAX / 4, 0), 15);
    }
}
