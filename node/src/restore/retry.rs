//! Repeats a request to the archive while the store is unavailable. Every request of a restore
//! passes through here.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_archive::{Error, Result};
use tristream_cli::screen;

/// For how long a request is repeated after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// One bad response must not condemn an object, or a restore would pass over an intact point.
const REREADS: usize = 2;

/// The result of `request`. It tells the operator once if the failures last.
pub(super) async fn patiently<T, F: Future<Output = Result<T>>>(
    request: impl Fn() -> F,
) -> Result<T> {
    let mut first_failure = None;
    let mut pause = PAUSE_MIN;
    let mut has_told = false;
    let mut rereads = 0..REREADS;
    loop {
        let error = match request().await {
            Err(error @ Error::Unavailable(_)) => error,
            Err(Error::Missing(_) | Error::Damaged(..)) if rereads.next().is_some() => continue,
            result => return result,
        };
        let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
        let Some(left) = RETRY_TIME.checked_sub(waited) else { return Err(error) };
        if waited >= PAUSE_MAX && !std::mem::replace(&mut has_told, true) {
            screen::say(format!("{error}; retrying for another {} s", left.as_secs()));
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}
