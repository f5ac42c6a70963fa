//! Notices reads of segments that fail or hang, and warns of the disk until they work again.
//!
//! Invariant: a watched read returns exactly what the disk returns, however long that takes. Must
//! not know what readers do about a disk that hangs.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tristream_base::disk::File;
use tristream_base::metrics::Metrics;

use crate::Shared;
use crate::open_files::KeptFooter;

/// A read that takes this long is considered to hang.
const HANG_TIME: Duration = Duration::from_secs(2);
/// The pause before a troubled read is repeated.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const SUBJECT: &str = "disk reads";

/// What the log knows about the reads of its disk.
#[derive(Default)]
pub(crate) struct Health {
    /// The newest read that failed or hung, until reads work again.
    trouble: watch::Sender<Option<Trouble>>,
    /// Whether a read has succeeded since then.
    has_read_since: AtomicBool,
}

#[derive(Clone, PartialEq)]
struct Trouble {
    segment: u64,
    range: Range<u64>,
    /// The disk's error, or `None` if the read hangs.
    error: Option<String>,
}

impl Health {
    /// Waits until the disk hangs while `is_affected` holds. That is checked at once, and again
    /// whenever another read hangs.
    pub(crate) async fn hangs(&self, is_affected: impl Fn() -> bool) {
        let mut troubles = self.trouble.subscribe();
        loop {
            let hangs = troubles.borrow_and_update().as_ref().is_some_and(|it| it.error.is_none());
            if hangs && is_affected() {
                return;
            }
            // This cannot fail, because `self` has the sender.
            let _ = troubles.changed().await;
        }
    }
}

/// Shows a trouble in `status`, and repeats its read until the trouble is over. Only one such read
/// is in flight, because each read that hangs occupies a thread.
pub(crate) async fn run(shared: Arc<Shared>) {
    let health = &shared.read_health;
    let mut troubles = health.trouble.subscribe();
    let mut has_warned = false;
    loop {
        let trouble = troubles.borrow_and_update().clone();
        let Some(trouble) = trouble else {
            shared.metrics.warnings().clear(SUBJECT);
            has_warned = false;
            let _ = troubles.changed().await;
            continue;
        };

        let text = warning(&shared, &trouble);
        if !has_warned {
            tracing::warn!("{text}");
            has_warned = true;
        }
        shared.metrics.warnings().set(SUBJECT, text);

        sleep(PROBE_PAUSE).await;
        if is_over(&shared, &trouble).await {
            // A newer trouble stays, and gets its own probe.
            health.trouble.send_if_modified(|now| now.take_if(|now| *now == trouble).is_some());
        }
    }
}

fn warning(shared: &Shared, trouble: &Trouble) -> String {
    let dir = shared.config.dir.display();
    let symptom = match &trouble.error {
        Some(error) => format!("fail ({error})"),
        None => format!("take more than {} s", HANG_TIME.as_secs()),
    };
    format!(
        "reads of the disk that holds {dir} {symptom}, so older records are read from other \
         nodes: check the disk, and replace it if this lasts"
    )
}

async fn is_over(shared: &Arc<Shared>, trouble: &Trouble) -> bool {
    // One bad sector stays unreadable, but its entries are repaired and then read elsewhere.
    if trouble.error.is_some() && shared.read_health.has_read_since.load(Ordering::Relaxed) {
        return true;
    }

    let file = match shared.file(trouble.segment) {
        Ok(Some(file)) => file,
        Ok(None) => return true,
        Err(_) => return false,
    };
    let Range { start, end } = trouble.range;
    let began = Instant::now();
    let read = file.read_at(start, (end - start) as usize).await;
    disk_error(&read).is_none() && began.elapsed() < HANG_TIME
}

/// A read beyond the end of a file is no fault of the disk.
fn disk_error(read: &io::Result<Bytes>) -> Option<&io::Error> {
    read.as_ref().err().filter(|error| error.kind() != io::ErrorKind::UnexpectedEof)
}

/// The file of a segment, whose reads report to the log's [`Health`].
pub(super) struct Watched {
    pub(super) file: Arc<dyn File>,
    pub(super) segment: u64,
    /// Takes the place of the footer on the disk.
    pub(super) footer: Option<KeptFooter>,
    pub(super) health: Arc<Health>,
    pub(super) metrics: Arc<Metrics>,
}

impl Watched {
    /// Awaits a `read` of `range`, and reports it if it hangs.
    async fn timed<T>(&self, range: Range<u64>, read: impl Future<Output = T>) -> T {
        let mut read = pin!(read);
        if let Ok(result) = timeout(HANG_TIME, &mut read).await {
            return result;
        }
        self.report(range, None);
        read.await
    }

    fn note(&self, range: Range<u64>, read: &io::Result<Bytes>) {
        if let Some(error) = disk_error(read) {
            self.metrics.observe_failed_read();
            self.report(range, Some(error.to_string()));
        } else if read.is_ok() {
            self.health.has_read_since.store(true, Ordering::Relaxed);
        }
    }

    fn report(&self, range: Range<u64>, error: Option<String>) {
        self.health.has_read_since.store(false, Ordering::Relaxed);
        self.health.trouble.send_replace(Some(Trouble { segment: self.segment, range, error }));
    }
}

impl File for Watched {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            if let Some(bytes) = self.footer.as_ref().and_then(|footer| footer.get(offset, len)) {
                return Ok(bytes);
            }

            let range = offset..offset.saturating_add(len as u64);
            let read = self.timed(range.clone(), self.file.read_at(offset, len)).await;
            self.note(range, &read);
            read
        })
    }

    fn read_ranges(&self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Vec<io::Result<Bytes>>> {
        Box::pin(async move {
            let Some(first) = ranges.first().cloned() else { return Vec::new() };
            let reads = self.timed(first, self.file.read_ranges(ranges.clone())).await;
            for (range, read) in ranges.into_iter().zip(&reads) {
                self.note(range, read);
            }
            reads
        })
    }

    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        Box::pin(self.timed(range.clone(), self.file.read_ahead(range)))
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.file.write_at(offset, parts)
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.file.sync()
    }

    fn write_synced(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.file.write_synced(offset, parts)
    }

    fn as_std(&self) -> Option<&std::fs::File> {
        self.file.as_std()
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.file.allocate(len)
    }
}
