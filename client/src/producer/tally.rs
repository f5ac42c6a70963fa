//! Tracks the outcomes of a producer's records for `flush`, and warns if the producer is dropped
//! before it has them all.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tristream_proto::domain::StreamName;

use super::{Outcome, dropped};
use crate::error::Error;

pub(super) struct Tally {
    stream: StreamName,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    pending: AtomicUsize,
    first_error: OnceLock<Error>,
}

/// Counts one record as pending until `settle` is called with its outcome.
pub(super) struct Pending(Arc<Shared>);

impl Tally {
    pub(super) fn new(stream: StreamName) -> Tally {
        Tally { stream, shared: Arc::default() }
    }

    pub(super) fn add(&self) -> Pending {
        self.shared.pending.fetch_add(1, Ordering::SeqCst);
        Pending(self.shared.clone())
    }

    /// Returns `Ok` if all records were stored. Call this only when the driver holds no records. A
    /// record that is still pending then was lost when the driver's task stopped.
    pub(super) fn result(&self) -> Result<(), Error> {
        match self.shared.first_error.get() {
            Some(error) => Err(error.clone()),
            None if self.shared.pending.load(Ordering::SeqCst) > 0 => Err(dropped()),
            None => Ok(()),
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        if let records @ 1.. = self.shared.pending.load(Ordering::SeqCst) {
            tracing::warn!(
                stream = %self.stream,
                records,
                "a producer was dropped with unacknowledged records, which may be lost: await `finish()` first"
            );
        }
    }
}

impl Pending {
    pub(super) fn settle(self, outcome: &Outcome) {
        if let Err(error) = outcome {
            self.0.first_error.get_or_init(|| error.clone());
        }
        self.0.pending.fetch_sub(1, Ordering::SeqCst);
    }
}
